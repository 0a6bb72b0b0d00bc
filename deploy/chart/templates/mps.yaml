{{- include "ndp.prepare" . }}
{{- if .Ndp.mps }}
{{- $labels := include "ndp.selectorLabelsOf" (list . "-mps") }}
{{- $resources := include "ndp.mpsResources" . | fromYaml }}
{{- /* MPS needs root, whatever user podSecurityContext names. */}}
{{- $security := dict "privileged" true }}
{{- if or .Values.podSecurityContext.runAsUser .Values.podSecurityContext.runAsNonRoot }}
{{- $security = dict "privileged" true "runAsUser" 0 "runAsNonRoot" false }}
{{- end }}
# Not in the plugin's pod: when this one ends, the programs that use MPS fail.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "ndp.metadata" (list . "-mps") | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- $labels | nindent 6 }}
  updateStrategy: {type: OnDelete}
  template:
    metadata:
      labels:
        {{- include "ndp.componentLabel" (list . "mps-control-daemon") | print $labels | list . | include "ndp.withPodLabels" | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- $nodes := deepCopy .Values.mps.nodeSelector }}
      {{- if .Ndp.mpsByLabel }}{{ $_ := set $nodes "nvidia.com/mps.capable" "true" }}{{ end }}
      {{- include "ndp.podSpec" (list . (dict "nodeSelector" $nodes "hostNetwork" .Values.mps.enableHostNetwork
            "hostPID" .Values.mps.enableHostPID "shareProcessNamespace" (not .Values.mps.enableHostPID))) | nindent 6 }}
      {{- if .Ndp.besideOperator }}
      # The GPU Operator waits only five minutes for this pod before it changes the driver or MIG.
      terminationGracePeriodSeconds: 30
      {{- else }}
      # 30 days: a deleted pod ends when the last program that uses it has ended.
      terminationGracePeriodSeconds: 2592000
      {{- end }}
      initContainers:
      - name: shared-memory
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        command: [mps-control-daemon, mount-shm]
        securityContext: {{ toJson $security }}
        {{- with $resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - {name: mps, mountPath: /mps, mountPropagation: Bidirectional}
      containers:
      - name: mps-control-daemon
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        command: [mps-control-daemon]
        env:
        {{- /* The plugin saves its configuration in this file. */}}
        {{- $env := dict "CONFIG_FILE" "/var/lib/kubelet/device-plugins/.ndp-config" }}
        {{- if not (hasKey .Values.devicePlugin.env "NVIDIA_VISIBLE_DEVICES") }}
        {{- with .Values.mps.nvidiaVisibleDevices }}{{ $_ := set $env "NVIDIA_VISIBLE_DEVICES" . }}{{ end }}
        {{- end }}
        {{- include "ndp.env" (list . $env) | trim | nindent 8 }}
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext: {{ toJson $security }}
        {{- with $resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - {name: mps, mountPath: /mps}
        - {name: shm, mountPath: /dev/shm}
        - {name: device-plugins, mountPath: /var/lib/kubelet/device-plugins, readOnly: true}
        {{- if .Ndp.driverRoot }}
        {{- include "ndp.driverRootMount" (list . true) | nindent 8 }}
        {{- end }}
      volumes:
      - name: mps
        hostPath: {path: {{ include "ndp.path" .Values.mps.root }}, type: DirectoryOrCreate}
      - name: shm
        hostPath: {path: {{ include "ndp.path" (print .Values.mps.root "/shm") }}}
      {{- include "ndp.devicePluginsVolume" . | nindent 6 }}
      {{- if .Ndp.driverRoot }}
      {{- include "ndp.driverRootVolume" (list . true) | nindent 6 }}
      {{- end }}
{{- end }}
