{{- include "ndp.prepare" . }}
{{- if and .Ndp.dra .Ndp.besideOperator }}
# The GPU Operator stops the plugin by a label, and may then wait for pods that can end only through
# a DRA driver. This one runs only during such a pause, and does not open the driver.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "ndp.metadata" (list . "-end-claims") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- include "ndp.selectorLabelsOf" (list . "-end-claims") | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "ndp.selectorLabelsOf" (list . "-end-claims") | list . | include "ndp.withPodLabels" | nindent 8 }}
    spec:
      serviceAccountName: {{ include "ndp.fullname" . }}-service-account
      {{- pick .Values "priorityClassName" "imagePullSecrets" "tolerations" | merge (dict "securityContext" .Values.podSecurityContext)
          | include "ndp.podFields" | nindent 6 }}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            {{- range list "device-plugin" "client" }}
            - matchExpressions:
              - {key: nvidia.com/gpu.deploy.{{ . }}, operator: Exists}
              - {key: nvidia.com/gpu.deploy.{{ . }}, operator: NotIn, values: ["true", "false", ""]}
            {{- end }}
      containers:
      - name: end-claims
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        command: [ndp, end-claims]
        env:
        - {name: NVIDIA_VISIBLE_DEVICES, value: void}
        securityContext:
          {{- include "ndp.readOnlySecurityContext" . | nindent 10 }}
        {{- with .Ndp.resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        {{- include "ndp.endClaimsMounts" . | nindent 8 }}
      volumes:
      {{- include "ndp.devicePluginsVolume" . | nindent 6 }}
      {{- include "ndp.cdiAndDraVolumes" . | trim | nindent 6 }}
{{- end }}
