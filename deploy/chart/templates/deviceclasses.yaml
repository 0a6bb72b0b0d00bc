{{- include "ndp.prepare" . }}
{{- $labels := (include "ndp.metadata" (list . "") | fromYaml).labels }}
{{- range $name, $class := .Ndp.classes }}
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
