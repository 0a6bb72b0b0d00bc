{{/* Parts of the pods. */}}

{{- define "ndp.image" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
{{ .Values.image.repository }}{{ hasPrefix "sha256:" $tag | ternary "@" ":" }}{{ $tag }}
{{- end }}

{{/* The entries of a map that are not empty, as fields of a pod's spec. */}}
{{- define "ndp.podFields" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- range $field, $value := . }}
{{- if $value }}
{{ dict $field $value | toYaml }}
{{- end }}
{{- end }}
{{- if .hostNetwork }}
dnsPolicy: ClusterFirstWithHostNet
{{- end }}
{{- end }}

{{/* What all pods on GPU nodes have in common: list CONTEXT MORE_FIELDS */}}
{{- define "ndp.podSpec" -}}
{{- $v := (first .).Values -}}
serviceAccountName: {{ include "ndp.fullname" (first .) }}-service-account
{{ pick $v "priorityClassName" "runtimeClassName" "imagePullSecrets" "nodeSelector" "affinity" "tolerations"
    | merge (last .) (dict "securityContext" $v.podSecurityContext) | include "ndp.podFields" }}
{{- end }}

{{/*
Without propagation, the container would keep a copy of each mount that it saw at its start, also of other pods'
volumes. And it would not see what a driver container mounts later.

Privileged containers create device nodes below the driver root, but Docker makes a read-only mount recursive. So the
host's /dev gets its own mount, without propagation, which would require /dev to be a shared mount. Any other root is
writable instead: it may have no directory dev, and a mount point there would be mistaken for the driver's own.

list CONTEXT PRIVILEGED
*/}}
{{- define "ndp.driverRootMount" -}}
{{- $privileged := last . -}}
{{- with first . -}}
- {name: driver-root, mountPath: /driver-root, {{ if or .Ndp.hostRoot (not $privileged) }}readOnly: true, {{ end }}mountPropagation: {{ .Values.driverRootPropagation }}}
{{- if and .Ndp.hostRoot $privileged }}
- {name: host-dev, mountPath: /driver-root/dev}
{{- end }}
{{- end }}
{{- end }}

{{/* list CONTEXT PRIVILEGED */}}
{{- define "ndp.driverRootVolume" -}}
- name: driver-root
  hostPath: {path: {{ include "ndp.path" ((first .).Values.nvidiaDriverRoot | default "/") }}, type: Directory}
{{- if and (first .).Ndp.hostRoot (last .) }}
- name: host-dev
  hostPath: {path: /dev, type: Directory}
{{- end }}
{{- end }}

{{/*
The kubelet's --root-dir does not move this directory. But a kubelet in a snap or a container, such as that of MicroK8s,
has its whole /var/lib/kubelet below another directory.
*/}}
{{- define "ndp.devicePluginsVolume" -}}
{{- $kubelet := clean .Values.kubeletDir -}}
{{- $usual := print (hasSuffix "/var/lib/kubelet" $kubelet | ternary $kubelet "/var/lib/kubelet") "/device-plugins" -}}
- name: device-plugins
  hostPath: {path: {{ include "ndp.path" (.Values.devicePluginsDir | default $usual) }}, type: Directory}
{{- end }}

{{/* The volumes of the CDI files and of the kubelet's registry, if the pod needs them. */}}
{{- define "ndp.cdiAndDraVolumes" -}}
{{- if .Ndp.cdi }}
- name: cdi
  hostPath: {path: {{ include "ndp.path" (.Values.cdi.specDir | default "/var/run/cdi") }}, type: DirectoryOrCreate}
{{- end }}
{{- if .Ndp.dra }}
- name: plugins-registry
  hostPath: {path: {{ include "ndp.path" (print .Values.kubeletDir "/plugins_registry") }}, type: Directory}
{{- end }}
{{- end }}

{{/* Of a container that runs `ndp end-claims`. */}}
{{- define "ndp.endClaimsMounts" -}}
- {name: device-plugins, mountPath: /var/lib/kubelet/device-plugins}
- {name: plugins-registry, mountPath: /var/lib/kubelet/plugins_registry}
- {name: cdi, mountPath: /var/run/cdi}
{{- end }}

{{- define "ndp.path" -}}
{{ regexMatch `^[\w/.-]*$` . | ternary (clean .) (quote .) }}
{{- end }}

{{/* The root is writable, because crun before 1.28 fails on the hooks of NVIDIA's runtime otherwise. */}}
{{- define "ndp.securityContext" -}}
{{- $given := and .Ndp.labelsOnly .Values.gfd.securityContext | default .Values.securityContext -}}
{{- if $given -}}
{{ toYaml $given }}
{{- else if or .Ndp.opensDriver .Ndp.resets .Ndp.migLayouts .Values.compatWithCPUManager -}}
privileged: true
{{- else if or .Ndp.mig .Ndp.volumeMounts -}}
capabilities: {drop: [ALL], add: [SYS_ADMIN]}
{{- else -}}
allowPrivilegeEscalation: false
capabilities: {drop: [ALL]}
{{- end }}
{{- end }}

{{/* Of a container with NVIDIA_VISIBLE_DEVICES=void. */}}
{{- define "ndp.readOnlySecurityContext" -}}
{{- if not (and .Ndp.labelsOnly .Values.gfd.securityContext | default .Values.securityContext) -}}
readOnlyRootFilesystem: true
{{ end -}}
{{ include "ndp.securityContext" . }}
{{- end }}

{{/* Of the containers that have a token. */}}
{{- define "ndp.agentSecurityContext" -}}
runAsNonRoot: true
runAsUser: 65534
runAsGroup: 65534
readOnlyRootFilesystem: true
allowPrivilegeEscalation: false
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "ndp.agentEnv" -}}
- {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
{{- range $name, $value := pick .Values.devicePlugin.env "LOG_FORMAT" "V" }}
- {name: {{ $name }}, value: {{ quote $value }}}
{{- end }}
# The image asks NVIDIA's runtime for all GPUs.
- {name: NVIDIA_VISIBLE_DEVICES, value: void}
{{- end }}

{{- define "ndp.apiAccessVolume" -}}
- name: api-access
  projected:
    sources:
    - serviceAccountToken: {path: token}
    - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
    - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
{{- end }}

{{/* The agent chooses a file with these variables, and the plugin checks its choice with them. */}}
{{- define "ndp.configChoice" -}}
CONFIG_FILE_SRCDIR: /available-configs
DEFAULT_CONFIG: {{ quote .Values.config.default }}
FALLBACK_STRATEGIES: {{ quote .Values.config.fallbackStrategies }}
{{- end }}

{{/* By default small, and of the same kind as the plugin's, so that the pod keeps its quality of service. */}}
{{- define "ndp.agentResources" -}}
{{- with .Values.configManager.resources }}
{{ toYaml . }}
{{- else }}
{{- range $kind, $amounts := pick .Ndp.resources "requests" "limits" }}
{{ $kind }}:
  {{- range $name := keys ($amounts | default dict) | sortAlpha }}
  {{- with get (dict "cpu" "50m" "memory" ($.Values.agent.memory | default "32Mi")) $name }}
  {{ $name }}: {{ . }}
  {{- end }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}

{{/* A memory limit that was chosen for the plugin alone would get NVIDIA's MPS server killed. */}}
{{- define "ndp.mpsResources" -}}
{{- $inherited := deepCopy .Values.resources -}}
{{- with ($inherited.limits).memory -}}
  {{- if lt (include "ndp.bytes" . | float64) (include "ndp.bytes" "512Mi" | float64) }}{{ $_ := unset $inherited.limits "memory" }}{{ end -}}
{{- end -}}
{{ .Values.mps.resources | default $inherited | toYaml }}
{{- end }}

{{/* Of a quantity of Kubernetes, such as 0.5Gi, 64M or 1e9. */}}
{{- define "ndp.bytes" -}}
{{- $unit := regexFind "[a-zA-Z]*$" (toString .) -}}
{{- $factors := dict "m" 1e-3 "k" 1e3 "M" 1e6 "G" 1e9 "T" 1e12 "P" 1e15 "E" 1e18
      "Ki" 0x1p10 "Mi" 0x1p20 "Gi" 0x1p30 "Ti" 0x1p40 "Pi" 0x1p50 "Ei" 0x1p60 -}}
{{ toString . | trimSuffix $unit | mulf (get $factors $unit | default 1) }}
{{- end }}

{{/* Of a number or a percentage; empty if it is not. */}}
{{- define "ndp.isPositive" -}}
{{ regexFind "[1-9]" (toString .) }}
{{- end }}

{{/*
The affinity of the plugin's pods. The agent gives a node at its pod limit this label, with a value of its own. There, a
new pod waits until the old one has gone, and preemption cannot help it, because both have the same priority. The term
does not apply to a node without the label. An empty list of required terms stays empty, because the admission plugin
LimitPodHardAntiAffinityTopology forbids this term.
*/}}
{{- define "ndp.pluginAffinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- $apart := $affinity.podAntiAffinity | default dict -}}
{{- $term := dict "topologyKey" "nvidia.com/ndp.full" "labelSelector" (dict "matchLabels" (include "ndp.pluginLabels" . | fromYaml)) -}}
{{- $required := $apart.requiredDuringSchedulingIgnoredDuringExecution -}}
{{- if or $required (kindIs "invalid" $required) -}}
  {{- $_ := append ($required | default list) $term | set $apart "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- end -}}
{{ set $affinity "podAntiAffinity" $apart | toYaml }}
{{- end }}

{{- define "ndp.updateStrategy" -}}
{{- $rolling := .Values.updateStrategy.rollingUpdate -}}
{{- $count := include "ndp.isPositive" $rolling.maxSurge | empty | ternary ($rolling.maxUnavailable | default 1) $rolling.maxSurge -}}
{{- $by_default := and (kindIs "invalid" $rolling.maxSurge) (kindIs "invalid" $rolling.maxUnavailable) -}}
type: {{ .Values.updateStrategy.type }}
{{- if ne .Values.updateStrategy.type "OnDelete" }}
rollingUpdate:
  {{- if and (or $by_default (include "ndp.isPositive" $rolling.maxSurge)) (not .Values.devicePlugin.enableHostNetwork) }}
  maxUnavailable: 0
  maxSurge: {{ $count }}
  {{- else }}
  maxUnavailable: {{ $count }}
  maxSurge: 0
  {{- end }}
{{- end }}
{{- end }}

{{/* Of a container: list CONTEXT VARIABLES. These variables win over all others. */}}
{{- define "ndp.env" -}}
{{- $more := last . -}}
{{- with first . -}}
{{- $env := dict -}}
{{- if .Ndp.labelsOnly -}}
{{- with .Values.noTimestamp | default .Values.gfd.noTimestamp }}{{ $_ := set $env "GFD_NO_TIMESTAMP" . }}{{ end -}}
{{- with .Values.sleepInterval | default .Values.gfd.sleepInterval -}}
{{- $_ := set $env "GFD_SLEEP_INTERVAL" (regexReplaceAll "^[0-9]+$" . "${0}s") -}}
{{- end -}}
{{- else -}}
{{- $_ := set $env "LISTEN_ADDRESS" (printf ":%v" .Values.devicePlugin.port) -}}
{{- if .Values.agent.pauseMonitors }}{{ $_ := set $env "PAUSE_MONITORS" true }}{{ end -}}
{{- /* Only a new container could get the driver from NVIDIA's runtime. This also makes auto the default strategy. */ -}}
{{- if .Ndp.opensDriver }}{{ $_ := set $env "WAIT_FOR_DRIVER" true }}{{ end -}}
{{- if .Values.devicePlugin.hidePodNames }}{{ $_ := set $env "HIDE_POD_NAMES" true }}{{ end -}}
{{- if .Values.devicePlugin.dcgmMetrics }}{{ $_ := set $env "DCGM_METRICS" true }}{{ end -}}
{{- if .Values.devicePlugin.podMetrics }}{{ $_ := set $env "POD_METRICS" true }}{{ end -}}
{{- end -}}
{{- if .Values.agent.enabled }}{{ $_ := set $env "AGENT_DIR" "/run/ndp" }}{{ end -}}
{{- if or .Values.config.map .Values.config.name -}}
{{- $_ := set $env "CONFIG_FILE" (.Values.agent.enabled | ternary "/run/ndp/config.yaml" "/config/config.yaml") -}}
{{- if .Values.agent.enabled }}{{ $env = merge (include "ndp.configChoice" . | fromYaml) $env }}{{ end -}}
{{- end -}}
{{- /* An environment variable wins over the configuration file. */ -}}
{{- if .Ndp.autoStrategy }}{{ $_ := set $env "DEVICE_LIST_STRATEGY" "auto" }}{{ end -}}
{{- /* The file may name the node's directory for ndp.service, but the pod has it at this path. */ -}}
{{- if and .Ndp.cdi .Values.cdi.specDir }}{{ $_ := set $env "CDI_SPEC_DIR" "/var/run/cdi" }}{{ end -}}
{{- if .Ndp.mps }}{{ $_ := set $env "MPS_ROOT" .Values.mps.root }}{{ end -}}
{{- if .Ndp.mig }}{{ $_ := set $env "NVIDIA_MIG_MONITOR_DEVICES" "all" }}{{ end -}}
{{- if .Ndp.migLayouts }}{{ $_ := set $env "NVIDIA_MIG_CONFIG_DEVICES" "all" }}{{ end -}}
{{- if .Values.mig.fromLabel }}{{ $_ := set $env "MIG_FROM_LABEL" true }}{{ end -}}
{{- if .Values.mig.configMap }}{{ $_ := set $env "MIG_CONFIG_FILE" "/mig-configs/config.yaml" }}{{ end -}}
{{- range $name, $value := dict
      "NDP_API" .Values.api
      "NDP_DRA_ADMIN_ACCESS" .Values.dra.adminAccess
      "NDP_DRA_EVICT" .Values.dra.evict
      "NDP_DRA_EVICT_MIN_AGE" .Values.dra.evictMinAge
      "NDP_DRA_MEMORY_SHARES" .Values.dra.memoryShares
      "DEVICE_LIST_STRATEGY" .Values.deviceListStrategy
      "MIG_STRATEGY" .Values.migStrategy
      "MIG_LAYOUT" .Values.mig.layout
      "FAIL_ON_INIT_ERROR" .Values.failOnInitError
      "PASS_DEVICE_SPECS" .Values.compatWithCPUManager
      "DEVICE_ID_STRATEGY" .Values.deviceIDStrategy
      "DEVICE_DISCOVERY_STRATEGY" .Values.deviceDiscoveryStrategy
      "NVIDIA_DRIVER_ROOT" .Values.nvidiaDriverRoot
      "NVIDIA_DEV_ROOT" .Values.nvidiaDevRoot
      "GDRCOPY_ENABLED" .Values.gdrcopyEnabled
      "GDS_ENABLED" .Values.gdsEnabled
      "MOFED_ENABLED" .Values.mofedEnabled
      "NVIDIA_CDI_HOOK_PATH" .Values.cdi.nvidiaHookPath
      "CDI_FEATURE_FLAGS" .Values.cdi.featureFlags -}}
{{- if or $value (kindIs "bool" $value) }}{{ $_ := set $env $name $value }}{{ end -}}
{{- end -}}
{{- range $name, $value := mergeOverwrite $env .Values.devicePlugin.env $more }}
- {name: {{ $name }}, value: {{ $value | toString | quote }}}
{{- end }}
{{- end }}
{{- end }}
