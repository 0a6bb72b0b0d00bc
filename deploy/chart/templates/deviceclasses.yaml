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
