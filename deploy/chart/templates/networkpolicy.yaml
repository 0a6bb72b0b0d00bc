{{- include "ndp.prepare" . }}
{{- if and .Values.networkPolicy.enabled .Values.devicePlugin.enabled }}
# The probes need no rule: a node can always reach its pods.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "ndp.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "ndp.pluginLabels" . | nindent 6 }}
  policyTypes: [Ingress]
  {{- /* A rule with an empty `from` would allow everybody. */}}
  {{- with .Values.networkPolicy.from }}
  ingress:
  - ports: [{protocol: TCP, port: {{ $.Values.devicePlugin.port }}}]
    from:
    {{- toYaml . | nindent 4 }}
  {{- end }}
{{- end }}
