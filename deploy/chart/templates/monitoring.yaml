{{- include "ndp.prepare" . }}
{{- if .Values.podMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  {{- include "ndp.metadata" (list . "" .Values.podMonitor.namespace) | nindent 2 }}
  {{- with .Values.podMonitor.labels }}
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- if .Values.podMonitor.namespace }}
  namespaceSelector:
    matchNames: [{{ include "ndp.namespace" . | quote }}]
  {{- end }}
  selector:
    matchLabels:
      {{- include "ndp.selectorLabels" . | nindent 6 }}
  podMetricsEndpoints:
  - port: http
    {{- if .Values.podMonitor.honorLabels }}
    honorLabels: true
    {{- end }}
    relabelings:
    - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: node}
    - {replacement: ndp, targetLabel: app}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "ndp.metadata" (list . "" .Values.prometheusRule.namespace) | nindent 2 }}
  {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "ndp.alerts" . | nindent 2 }}
{{- end }}
{{- if .Values.grafanaDashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "ndp.metadata" (list . "-dashboard") | nindent 2 }}
  {{- with .Values.grafanaDashboard.labels }}
    {{- toYaml . | nindent 4 }}
  {{- end }}
data:
  ndp.json: |
    {{- .Files.Get "files/dashboard.json" | nindent 4 }}
{{- end }}
