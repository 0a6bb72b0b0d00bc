{{- include "ndp.prepare" . }}
{{- if .Ndp.hasPods }}
{{- $plugin := not .Ndp.labelsOnly }}
{{- $suffix := $plugin | ternary "" "-labels" }}
{{- $container := $plugin | ternary "nvidia-device-plugin-ctr" "gpu-feature-discovery-ctr" }}
{{- $selector := $plugin | ternary (include "ndp.selectorLabels" .) (include "ndp.selectorLabelsOf" (list . $suffix)) }}
{{- $labels := $plugin | ternary (include "ndp.pluginLabels" .) (include "ndp.componentLabel" (list . "gpu-feature-discovery") | print $selector) }}
{{- $config := or .Values.config.map .Values.config.name }}
{{- $agent := .Values.agent.enabled }}
{{- $cgroups := eq (include "ndp.needsCgroups" .) "true" }}
{{- $waits := and $plugin .Values.devicePlugin.waitForOperator }}
{{- $mps_root := include "ndp.mpsRootOfPlugin" . }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  {{- include "ndp.metadata" (list . $suffix) | nindent 2 }}
spec:
  selector:
    matchLabels:
      {{- $selector | nindent 6 }}
  updateStrategy:
    {{- include "ndp.updateStrategy" . | nindent 4 }}
  template:
    metadata:
      labels:
        {{- $labels | list . | include "ndp.withPodLabels" | nindent 8 }}
      {{- /* So that `kubectl exec` and `kubectl logs` need no -c. */ -}}
      {{- $annotations := dict "kubectl.kubernetes.io/default-container" $container }}
      {{- if and .Values.config.map (not $agent) }}
      {{- $_ := set $annotations "checksum/config" (toJson .Values.config.map | sha256sum) }}
      {{- end }}
      annotations:
        {{- mergeOverwrite $annotations .Values.podAnnotations | toYaml | nindent 8 }}
    spec:
      {{- $host_network := ($plugin | ternary .Values.devicePlugin .Values.gfd).enableHostNetwork }}
      {{- $fields := dict "hostNetwork" $host_network "hostPID" (and $plugin .Values.devicePlugin.podMetrics) }}
      {{- if and $plugin (eq (include "ndp.labelsNode" .) "true") }}{{ $_ := set $fields "affinity" (include "ndp.pluginAffinity" . | fromYaml) }}{{ end }}
      {{- include "ndp.podSpec" (list . $fields) | nindent 6 }}
      {{- if $plugin }}
      # The plugin stops at once, unless it is changing a GPU, or preparing a claim in an upgrade.
      terminationGracePeriodSeconds: 120
      {{- end }}
      {{- if or $waits .Ndp.opensDriver }}
      initContainers:
      {{- end }}
      {{- if $waits }}
      # Pods would get GPUs that the container runtime cannot give them yet.
      - name: wait-for-operator
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        {{- if .Ndp.dra }}
        command: [ndp, end-claims, --until=/validations/toolkit-ready]
        {{- else }}
        command:
        - /bin/sh
        - -c
        - |
          trap 'exit 1' TERM
          echo "waiting until the GPU Operator's validator has written toolkit-ready"
          until [ -f /validations/toolkit-ready ]; do sleep 1; done
        {{- end }}
        env:
        - {name: NVIDIA_VISIBLE_DEVICES, value: void}
        securityContext:
          {{- include "ndp.readOnlySecurityContext" . | nindent 10 }}
        {{- with .Ndp.resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - {name: validations, mountPath: /validations, readOnly: true}
        {{- if .Ndp.dra }}
        {{- include "ndp.endClaimsMounts" . | nindent 8 }}
        {{- end }}
      {{- end }}
      {{- if .Ndp.opensDriver }}
      # NVIDIA's toolkit would create the device nodes, but the node may not have it.
      - name: device-nodes
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        command:
        - /bin/sh
        - -c
        - chroot /driver-root nvidia-modprobe -u -c=0; timeout 60 chroot /driver-root nvidia-smi -L; true
        env:
        - {name: PATH, value: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:/run/current-system/sw/bin"}
        - {name: NVIDIA_VISIBLE_DEVICES, value: void}
        securityContext:
          {{- include "ndp.readOnlySecurityContext" . | nindent 10 }}
        {{- with .Ndp.resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        {{- include "ndp.driverRootMount" (list . .Ndp.privileged) | nindent 8 }}
      {{- end }}
      containers:
      - name: {{ $container }}
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        env:
          {{- $for_runtime := dict }}
          {{- range $name, $value := dict "NVIDIA_VISIBLE_DEVICES" .Values.devicePlugin.nvidiaVisibleDevices "NVIDIA_DRIVER_CAPABILITIES" .Values.nvidiaDriverCapabilities }}
          {{- if and $plugin $value (not (hasKey $.Values.devicePlugin.env $name)) }}{{ $_ := set $for_runtime $name $value }}{{ end }}
          {{- end }}
          {{- include "ndp.env" (list . $for_runtime) | trim | nindent 8 }}
        {{- if and $plugin (not .Values.devicePlugin.env.NODE_NAME) }}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        {{- end }}
        {{- if $plugin }}
        ports:
        - {name: http, containerPort: {{ .Values.devicePlugin.port }}}
        livenessProbe:
          httpGet: {path: /livez, port: http}
          timeoutSeconds: 5
          periodSeconds: 20
          # Five minutes. A restart does not help a plugin that waits for a slow disk or processor.
          failureThreshold: 16
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          timeoutSeconds: 5
          periodSeconds: 5
        {{- else }}
        command: [gpu-feature-discovery]
        {{- end }}
        # `kubectl describe pod` then shows why the plugin ended.
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext:
          {{- include "ndp.securityContext" . | nindent 10 }}
        {{- with .Ndp.resources }}
        resources:
          {{- toYaml . | nindent 10 }}
        {{- end }}
        volumeMounts:
        {{- if $plugin }}
        - {name: device-plugins, mountPath: /var/lib/kubelet/device-plugins}
        - {name: pod-resources, mountPath: /var/lib/kubelet/pod-resources, readOnly: true}
        {{- end }}
        {{- if $cgroups }}
        - {name: cgroups, mountPath: /node-cgroups, readOnly: true}
        {{- end }}
        {{- if .Ndp.driverRoot }}
        {{- include "ndp.driverRootMount" (list . .Ndp.privileged) | nindent 8 }}
        {{- end }}
        {{- if .Ndp.devDirectory }}
        # The nodes of new MIG devices must be created on the node.
        - {name: dev, mountPath: /dev}
        {{- end }}
        {{- if $mps_root }}
        - {name: mps, mountPath: /mps, readOnly: true}
        {{- end }}
        {{- if .Values.mig.configMap }}
        - {name: mig-configs, mountPath: /mig-configs, readOnly: true}
        {{- end }}
        {{- if .Ndp.cdi }}
        - {name: cdi, mountPath: /var/run/cdi}
        {{- end }}
        {{- if .Ndp.dra }}
        - {name: plugins-registry, mountPath: /var/lib/kubelet/plugins_registry}
        {{- end }}
        {{- if $agent }}
        - {name: agent, mountPath: /run/ndp}
        {{- if $config }}
        - {name: configs, mountPath: /available-configs, readOnly: true}
        {{- end }}
        {{- else if .Values.config.map }}
        # A file that is mounted by subPath does not change while the container runs.
        - {name: config, mountPath: /config/config.yaml, subPath: config.yaml, readOnly: true}
        {{- else if .Values.config.name }}
        - {name: config, mountPath: /config, readOnly: true}
        {{- end }}
      {{- if $agent }}
      - name: agent
        image: {{ include "ndp.image" . }}
        imagePullPolicy: {{ .Values.image.pullPolicy }}
        command: [ndp-kube, agent]
        env:
        - {name: AGENT_DIR, value: /run/ndp}
        {{- include "ndp.agentEnv" . | nindent 8 }}
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: DAEMONSET_NAME, value: {{ print (include "ndp.fullname" .) $suffix | quote }}}
        {{- if $config }}
        {{- range $name, $value := include "ndp.configChoice" . | fromYaml }}
        - {name: {{ $name }}, value: {{ quote $value }}}
        {{- end }}
        {{- end }}
        {{- if eq (include "ndp.labelsNode" .) "true" }}
        - {name: LABEL_NODE, value: "true"}
        {{- end }}
        {{- if .Ndp.dra }}
        - {name: NDP_DRA, value: "true"}
        {{- end }}
        {{- if and $plugin .Values.agent.pauseMonitors }}
        - {name: PAUSE_MONITORS, value: "true"}
        {{- end }}
        {{- if and $plugin .Values.agent.evict }}
        - {name: EVICT, value: "true"}
        - {name: EVICT_MIN_AGE, value: {{ quote .Values.agent.evictMinAge }}}
        {{- end }}
        {{- if and $plugin .Values.agent.nodeCondition }}
        - {name: NODE_CONDITION, value: "true"}
        {{- end }}
        {{- if and $plugin .Values.agent.repairCondition }}
        - {name: REPAIR_CONDITION, value: {{ quote .Values.agent.repairCondition }}}
        - {name: REPAIR_GPUS, value: {{ quote .Values.agent.repairGpus }}}
        - {name: REPAIR_DRIVER_WAIT, value: {{ quote .Values.agent.repairDriverWait }}}
        {{- end }}
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext:
          {{- include "ndp.agentSecurityContext" . | nindent 10 }}
        {{- with include "ndp.agentResources" . }}
        resources:
          {{- trim . | nindent 10 }}
        {{- end }}
        volumeMounts:
        - {name: agent, mountPath: /run/ndp}
        - {name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
        {{- if $config }}
        - {name: configs, mountPath: /available-configs, readOnly: true}
        {{- end }}
      {{- end }}
      volumes:
      {{- if $plugin }}
      {{- include "ndp.devicePluginsVolume" . | nindent 6 }}
      - name: pod-resources
        hostPath: {path: {{ include "ndp.path" (print .Values.kubeletDir "/pod-resources") }}, type: DirectoryOrCreate}
      {{- end }}
      {{- if $cgroups }}
      # A kubelet before 1.32 does not tell that its last pod has ended.
      - name: cgroups
        hostPath: {path: /sys/fs/cgroup, type: Directory}
      {{- end }}
      {{- if .Ndp.driverRoot }}
      {{- include "ndp.driverRootVolume" (list . .Ndp.privileged) | nindent 6 }}
      {{- end }}
      {{- if $waits }}
      - name: validations
        hostPath: {path: /run/nvidia/validations, type: DirectoryOrCreate}
      {{- end }}
      {{- with .Ndp.devDirectory }}
      - name: dev
        hostPath: {path: {{ include "ndp.path" . }}, type: Directory}
      {{- end }}
      {{- if $mps_root }}
      - name: mps
        hostPath: {path: {{ $mps_root }}, type: DirectoryOrCreate}
      {{- end }}
      {{- with include "ndp.cdiAndDraVolumes" . }}
      {{- trim . | nindent 6 }}
      {{- end }}
      {{- with .Values.mig.configMap }}
      - name: mig-configs
        # If it is missing, the plugin says so and still offers the GPUs.
        configMap: {name: {{ quote . }}, optional: true}
      {{- end }}
      {{- $config_map := .Values.config.name | default (printf "%s-configs" (include "ndp.fullname" .)) }}
      {{- if $agent }}
      - name: agent
        # Not in memory: there, Linux does not let root follow links of another user.
        emptyDir: {sizeLimit: 10Mi}
      {{- include "ndp.apiAccessVolume" . | nindent 6 }}
      {{- if $config }}
      - name: configs
        configMap: {name: {{ quote $config_map }}}
      {{- end }}
      {{- else if $config }}
      - name: config
        configMap:
          name: {{ quote $config_map }}
          items: [{key: {{ .Values.config.default | default (keys .Values.config.map | first) | quote }}, path: config.yaml}]
      {{- end }}
{{- end }}
