{{- include "ndp.prepare" . }}
{{- if eq (include "ndp.findsGpus" .) "true" }}
{{- $worker := .Values.nfd.worker }}
{{- $labels := include "ndp.selectorLabelsOf" (list . "-gpu-finder") }}
# Labels the nodes that have a GPU. It runs on all nodes, so it has no privileges and no runtime class.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "ndp.metadata" (list . "-gpu-finder") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  # The labels stay while a pod is replaced.
  updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 25%}}
  template:
    metadata:
      labels:
        {{- merge (fromYaml $labels) ($worker.labels | default dict) | toYaml | list . | include "ndp.withPodLabels" | nindent 8 }}
      {{- with $worker.annotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "ndp.fullname" . }}-gpu-finder
      {{- include "ndp.podFields" (dict
            "imagePullSecrets" .Values.imagePullSecrets
            "nodeSelector" (merge (dict "kubernetes.io/os" "linux") ($worker.nodeSelector | default dict))
            "affinity" ($worker.affinity | default (include "ndp.realNodes" . | fromYaml))
            "tolerations" (concat .Values.tolerations ($worker.tolerations | default list) | uniq)
            "priorityClassName" ($worker.priorityClassName | default .Values.nfd.priorityClassName)
            "hostNetwork" (eq (toString $worker.hostNetwork) "true")) | nindent 6 }}
      containers:
      - name: gpu-finder
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        command: [ndp-kube, find-gpus]
        env:
        {{- include "ndp.agentEnv" . | nindent 8 }}
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext:
          {{- include "ndp.agentSecurityContext" . | nindent 10 }}
        {{- with $worker.resources | default (include "ndp.agentResources" . | fromYaml) }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - {name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
      {{- include "ndp.apiAccessVolume" . | nindent 6 }}
{{- end }}

{{- /* Virtual nodes run no DaemonSets. A pod that tolerates their taint stays Pending, and `helm --wait` fails. */}}
{{- define "ndp.realNodes" -}}
nodeAffinity:
  requiredDuringSchedulingIgnoredDuringExecution:
    nodeSelectorTerms:
    - matchExpressions:
      - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
      - {key: type, operator: NotIn, values: [virtual-kubelet]}
{{- end }}
