{{/*
Settings that runtimeClassName or securityContext defeat. The chart never overrides these two values, because an upgrade
would then give pods more privileges or another device list strategy.
*/}}

{{/* list CONTEXT CHANGED-VALUES: a sentence on the plugin's privileges and strategy after that change. */}}
{{- define "ndp.resultOf" -}}
{{- $now := first . -}}
{{- $then := dict "Values" (deepCopy $now.Values) "Ndp" (pick $now.Ndp "name") "Release" $now.Release "Chart" $now.Chart "Capabilities" $now.Capabilities -}}
{{- range $name, $value := last . }}{{ $_ := set $then.Values $name $value }}{{ end -}}
{{- include "ndp.findNeeds" $then -}}
The plugin then {{ $then.Ndp.privileged | ternary "is privileged" "has CAP_SYS_ADMIN" }}
{{- if $then.Ndp.hostRoot }} and mounts the host's root filesystem{{ end }}, and
{{- $auto := print "auto, which chooses envvar" ($then.Ndp.hostRoot | ternary ", cdi-mounts" "") " or driver-mounts on each node." }}
{{- if or $then.Ndp.autoStrategy (contains "auto" $then.Ndp.strategies) }} the device list strategy is {{ $auto }}
{{- else if and $then.Ndp.opensDriver (not (or $then.Values.deviceListStrategy $then.Values.devicePlugin.env.DEVICE_LIST_STRATEGY)) }} a configuration file that names no device list strategy gets {{ $auto }}
{{- else }} the device list strategy does not change.
{{- end }}
{{- end }}

{{/* The values to remove so that the plugin opens the driver itself, as a JSON map of their empty values. */}}
{{- define "ndp.runtimeValues" -}}
{{- $found := dict -}}
{{- if contains "nvidia" .Values.runtimeClassName }}{{ $_ := set $found "runtimeClassName" "" }}{{ end -}}
{{- if and .Values.securityContext (not .Values.securityContext.privileged) }}{{ $_ := set $found "securityContext" dict }}{{ end -}}
{{ toJson $found }}
{{- end }}

{{/* The plugin's NVIDIA_VISIBLE_DEVICES and the chart value that sets it, as JSON. */}}
{{- define "ndp.visibleDevices" -}}
{{- with .Values.devicePlugin -}}
{{- if hasKey .env "NVIDIA_VISIBLE_DEVICES" -}}
{{ dict "key" "devicePlugin.env.NVIDIA_VISIBLE_DEVICES" "value" .env.NVIDIA_VISIBLE_DEVICES | toJson }}
{{- else -}}
{{ dict "key" "devicePlugin.nvidiaVisibleDevices" "value" .nvidiaVisibleDevices | toJson }}
{{- end -}}
{{- end -}}
{{- end }}

{{/* A CDI device in an annotation also brings the driver, and Tegra's GPU is found without it. */}}
{{- define "ndp.checkDriverAccess" -}}
{{- $v := .Values -}}
{{- $visible := include "ndp.visibleDevices" . | fromJson -}}
{{- $has_other_way := or (and .Ndp.privileged .Ndp.driverRoot) (keys $v.podAnnotations | toJson | contains "cdi.k8s.io/")
      (eq ($v.devicePlugin.env.DEVICE_DISCOVERY_STRATEGY | default $v.deviceDiscoveryStrategy) "tegra") -}}
{{- if and $v.devicePlugin.enabled (eq $visible.value "void") (not $has_other_way) -}}
  {{- $change := include "ndp.runtimeValues" . | fromJson -}}
  {{- $remove := keys $change | sortAlpha -}}
  {{- $steps := list -}}
  {{- if not (regexMatch "auto|cdi|driver-mounts" .Ndp.strategies) -}}
    {{- if $v.devicePlugin.env.DEVICE_LIST_STRATEGY -}}
      {{- $remove = append $remove "devicePlugin.env.DEVICE_LIST_STRATEGY" -}}
      {{- $_ := set $change "devicePlugin" (set (deepCopy $v.devicePlugin) "env" dict) -}}
    {{- end -}}
    {{- $steps = list "set deviceListStrategy=auto" -}}
    {{- $_ := set $change "deviceListStrategy" "auto" -}}
  {{- end -}}
  {{- with $remove }}{{ $steps = append $steps (print "remove " (join " and " .)) }}{{ end -}}
  {{- fail (printf "%s: with void, NVIDIA's runtime does not give the plugin the driver, and these values leave it no other way to the driver. Unset this value, or %s. %s"
        $visible.key (join " and " $steps) (include "ndp.resultOf" (list . $change))) -}}
{{- end -}}
{{- end }}

{{- define "ndp.conflictWarnings" -}}
{{- $v := .Values -}}
{{- if $v.devicePlugin.enabled -}}
{{- $runtime := include "ndp.runtimeValues" . | fromJson -}}
{{- $restricted := pick $runtime "securityContext" -}}
{{- /* The user's own ConfigMap gives no privileges. Without a cluster, lookup finds nothing. */ -}}
{{- $texts := $v.config.map -}}
{{- if and $v.config.name (or $runtime (not .Ndp.opensDriver)) -}}
  {{- $texts = (lookup "v1" "ConfigMap" (include "ndp.namespace" .) $v.config.name).data -}}
{{- end -}}
{{- $files := include "ndp.readFiles" $texts | fromJson -}}

{{- $strategies := .Ndp.strategies | default $files.strategies -}}
{{- if and $runtime (contains "auto" $strategies) (not .Ndp.hostRoot) }}
{{- $change := deepCopy $runtime }}
{{- if $v.nvidiaDriverRoot }}{{ $_ := set $change "nvidiaDriverRoot" "" }}{{ end }}
{{- $names := keys $change | sortAlpha | join " and " }}
deviceListStrategy: with {{ $names }}, the plugin cannot inspect the node, so auto always chooses envvar.{{ with $v.nvidiaDriverRoot }} Set devicePlugin.env.NVIDIA_DRIVER_ROOT={{ . }}.{{ end }} Remove {{ $names }}. {{ include "ndp.resultOf" (list . (set $change "deviceListStrategy" "auto")) }}
{{- end }}

{{- $tasks := list -}}
{{- if or .Ndp.resets $files.autoReset }}{{ $tasks = append $tasks "reset GPUs" }}{{ end -}}
{{- if or .Ndp.migLayouts $files.layout }}{{ $tasks = append $tasks "apply MIG layouts" }}{{ end -}}
{{- $mig := $v.devicePlugin.env.MIG_STRATEGY | default $v.migStrategy -}}
{{- if and $tasks (not (or .Ndp.resets .Ndp.migLayouts (and .Ndp.privileged .Ndp.driverRoot))) }}
{{- $change := set (deepCopy $restricted) "devicePlugin" (set (deepCopy $v.devicePlugin) "allowReset" true) }}
config.name: the plugin lacks the privileges to {{ join " or " $tasks }}, which ConfigMap {{ $v.config.name }} requires. Set devicePlugin.allowReset=true.{{ if $restricted }} Remove securityContext.{{ end }} {{ include "ndp.resultOf" (list . $change) }}
{{- else if $restricted }}
{{- if .Ndp.opensDriver }}{{ $tasks = append $tasks "use driver-mounts without NVIDIA's runtime" }}{{ end -}}
{{- if and (empty $mig | ternary $files.mig (ne $mig "none")) (not (regexMatch `SYS_ADMIN|"ALL"` (toJson ($v.securityContext.capabilities).add))) -}}
  {{- $tasks = append $tasks "read MIG devices" -}}
{{- end }}
{{- with $tasks }}
securityContext: replaces the privileges that the plugin needs to {{ join " and to " . }}. Remove securityContext. {{ include "ndp.resultOf" (list $ $restricted) }}
{{- if eq (first .) "read MIG devices" }} To change less, keep securityContext, add the capability SYS_ADMIN to it, and delete its allowPrivilegeEscalation.{{ end }}
{{- end }}
{{- end }}

{{- $selects_nothing := "^(|void|.*all)$" -}}
{{- $visible := include "ndp.visibleDevices" . | fromJson -}}
{{- $unheeded := list -}}
{{- if and .Ndp.privileged (not (regexMatch $selects_nothing $visible.value)) }}{{ $unheeded = list $visible.key }}{{ end -}}
{{- if and .Ndp.mps (not (regexMatch $selects_nothing $v.mps.nvidiaVisibleDevices)) }}{{ $unheeded = append $unheeded "mps.nvidiaVisibleDevices" }}{{ end -}}
{{- range $unheeded }}
{{ . }}: hides no GPU, because a privileged container sees all GPUs. Unset this value, and select GPUs with devices.include or devices.exclude in the configuration file. See docs/reference/configuration.md.
{{- end }}
{{- if and (eq $visible.value "none") (not .Ndp.privileged) }}
{{ $visible.key }}: with none, NVIDIA's runtime gives the plugin no GPU to advertise. Unset this value.
{{- end }}
{{- if and .Ndp.mps (eq $v.mps.nvidiaVisibleDevices "void") (not .Ndp.driverRoot) }}
mps.nvidiaVisibleDevices: with void, the MPS pods get no driver. Unset this value, or set nvidiaDriverRoot.
{{- end }}
{{- end }}
{{- end }}
