{{- include "ndp.prepare" . }}
{{- $labels := (include "ndp.metadata" (list . "") | fromYaml).labels }}
{{- /* The scheduler forgets a resource name when any class gives it up. So those without a name must change first. */}}
{{- range $serves := list false true }}
{{- range $name, $class := $.Ndp.classes }}
{{- if eq (hasKey $class "resource") $serves }}
---
apiVersion: resource.k8s.io/v1
kind: DeviceClass
metadata:
  name: {{ $name }}
  labels:
    {{- toYaml $labels | nindent 4 }}
  annotations:
    {{- /* Argo CD applies a whole wave at once. A positive wave would wait for the DaemonSet's rollout. */}}
    argocd.argoproj.io/sync-wave: {{ $serves | ternary "-1" "-2" | quote }}
  {{- if eq (get $class "resource") "nvidia.com/gpu" }}
  {{- /* Any change of this class makes the scheduler find it again, so each `helm upgrade` does. */}}
    nvidia.com/ndp.revision: {{ $.Release.Revision | quote }}
  {{- end }}
spec:
  selectors:
  - cel:
      expression: "{{ $class.selects }}"
  {{- with $class.resource }}
  extendedResourceName: {{ . }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
