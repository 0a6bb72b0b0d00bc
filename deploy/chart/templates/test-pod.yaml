{{- include "ndp.prepare" . }}
{{- if and .Values.test.enabled .Values.devicePlugin.enabled }}
# For `helm test`. It stays until the next test, so that its log can be read.
apiVersion: v1
kind: Pod
metadata:
  name: {{ print (include "ndp.fullname" .) "-test" | toYaml }}
  namespace: {{ include "ndp.namespace" . | toYaml }}
  # With the labels of the release, the DaemonSet would take it for one of its pods.
  labels:
    {{- include "ndp.selectorLabelsOf" (list . "-test") | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  {{- merge (pick .Values.test "nodeSelector" "tolerations") (pick .Values "runtimeClassName" "imagePullSecrets")
      | include "ndp.podFields" | nindent 2 }}
  containers:
  - name: selftest
    image: {{ include "ndp.image" . }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [ndp, selftest]
    terminationMessagePolicy: FallbackToLogsOnError
    securityContext:
      {{- include "ndp.agentSecurityContext" . | nindent 6 }}
    resources:
      limits: {{ dict .Values.test.resource 1 | toJson }}
{{- end }}
