{{/*
Works out what the pods need for any of the configurations, and sets in .Ndp:
  labelsOnly    gpu-feature-discovery runs instead of the plugin
  hasPods       one of the two runs
  resources     its requests and limits
  strategies    the device list strategies that the values and config.map name
  autoStrategy  the chart sets the device list strategy `auto`
  opensDriver   no runtime gives the container the driver, so it needs privileges to open the GPUs
  resets        the plugin must be able to run the node's nvidia-smi as root
  autoReset     a file of config.map has health.recovery.autoReset
  driverRoot    the container sees the driver's files on the node
  hostRoot      that mount is the host's root filesystem
  privileged    the plugin's container is privileged
  cdi, dra, mig, mps, volumeMounts   these may be used on some node
  draForClaims  the values do not ask for DRA, but pods with claims may still need it to end
  draByDefault  nodes without the label nvidia.com/ndp.api may use DRA
  migLayouts    the plugin may change MIG, so it needs privileges and the node's /dev
  devDirectory  the node's /dev, if layouts need it and it is not in the driver root
  mpsByLabel    only a node's label can tell whether it uses MPS
  besideOperator   the GPU Operator stops the pods by its labels
*/}}
{{- define "ndp.findNeeds" -}}
{{- $v := .Values -}}
{{- $plugin := $v.devicePlugin.enabled -}}
{{- $own_files := not (empty $v.config.name) -}}
{{- $files := include "ndp.readFiles" $v.config.map | fromJson -}}
{{- $chosen := $v.devicePlugin.env.DEVICE_LIST_STRATEGY | default $v.deviceListStrategy -}}
{{- $strategies := $chosen | default $files.strategies -}}
{{- $api := $v.devicePlugin.env.NDP_API | default $v.api -}}
{{- $dra_by_default := and $plugin (empty $api | ternary $files.dra (eq $api "dra")) -}}
{{- $dra := and $plugin (or $v.dra.enabled $dra_by_default) -}}
{{- $for_claims := and $plugin (not $dra) (eq (include "ndp.hasServedClaims" .) "true") -}}
{{- $dra = or $dra $for_claims -}}
{{- $unknown := and $own_files (not $chosen) -}}

{{- /* A container without privileges can get the GPUs only from NVIDIA's runtime. */ -}}
{{- $runtime := or (contains "nvidia" $v.runtimeClassName) (and (not (empty $v.securityContext)) (not $v.securityContext.privileged)) -}}
{{- $opens := or (contains "driver-mounts" $strategies) (and (not $runtime) (regexMatch "^$|auto|cdi" $strategies)) -}}
{{- $resets := and $plugin (or $v.devicePlugin.allowReset $files.autoReset) -}}
{{- $lists_driver := contains "cdi" $strategies -}}
{{- if and $unknown (not $opens) -}}
  {{- /* Without a cluster, lookup finds nothing. A warning covers that. */ -}}
  {{- $found := include "ndp.readFiles" (lookup "v1" "ConfigMap" (include "ndp.namespace" .) $v.config.name).data | fromJson -}}
  {{- $lists_driver = regexMatch "cdi|driver-mounts" $found.strategies -}}
{{- end -}}

{{- $mig := $v.devicePlugin.env.MIG_STRATEGY | default $v.migStrategy -}}
{{- $layouts := and $plugin (not (empty (or $v.mig.layout $v.mig.fromLabel $v.devicePlugin.env.MIG_LAYOUT $files.layout))) -}}
{{- $dev := print ($v.nvidiaDevRoot | default $v.nvidiaDriverRoot | default "/" | clean | trimSuffix "/dev") "/dev" | clean -}}
{{- $dev_apart := ne $dev (print ($v.nvidiaDriverRoot | default "/") "/dev" | clean) -}}
{{- $auto := and $plugin (not (or $strategies $own_files $runtime)) -}}
{{- $mps := and $plugin (not $v.mps.disableMPS) (or $v.mps.enabled $files.mps $own_files) -}}
{{- range $name, $value := dict
      "labelsOnly" (and $v.gfd.enabled (not $plugin))
      "hasPods" (or $v.gfd.enabled $plugin)
      "resources" ($plugin | ternary $v.devicePlugin.resources $v.gfd.resources | default $v.resources)
      "strategies" $strategies
      "autoStrategy" $auto
      "opensDriver" $opens
      "resets" $resets
      "autoReset" $files.autoReset
      "migLayouts" $layouts
      "devDirectory" (and $layouts $dev_apart | ternary $dev "")
      "driverRoot" (or $opens $layouts $resets $dra (and $plugin $lists_driver) (not (empty $v.nvidiaDriverRoot)))
      "cdi" (and $plugin (or $unknown $dra $auto (regexMatch "cdi|auto|driver-mounts" $strategies)))
      "dra" $dra
      "draForClaims" $for_claims
      "draByDefault" $dra_by_default
      "volumeMounts" (or $unknown (contains "volume-mounts" $strategies))
      "mig" (empty $mig | ternary (or $own_files $files.mig $layouts $dra_by_default) (ne $mig "none"))
      "mps" $mps
      "besideOperator" (list $v.nodeSelector $v.mps.nodeSelector $v.affinity | toJson | contains "nvidia.com/gpu.deploy.")
      "mpsByLabel" (and $mps $own_files (not $v.mps.enabled)) -}}
  {{- $_ := set $.Ndp $name $value -}}
{{- end -}}
{{- $_ := set .Ndp "hostRoot" (and .Ndp.driverRoot (eq ($v.nvidiaDriverRoot | default "/" | clean) "/")) -}}
{{- $_ := set .Ndp "privileged" (not (empty (include "ndp.securityContext" . | fromYaml).privileged)) -}}
{{- end }}

{{/* What a map of configuration files uses, as JSON. NVIDIA's plugin reads keys in any letter case. */}}
{{- define "ndp.readFiles" -}}
{{- $strategies := list -}}
{{- $mig := false -}}
{{- $layout := "" -}}
{{- $mps := false -}}
{{- $reset := false -}}
{{- $dra := false -}}
{{- range . -}}
  {{- $file := fromYaml . | toJson | lower | fromJson -}}
  {{- $strategies = include "ndp.textAt" (list $file "flags" "plugin" "deviceliststrategy") | append $strategies -}}
  {{- $mig = or $mig (has (include "ndp.textAt" (list $file "flags" "migstrategy")) (list "single" "mixed")) -}}
  {{- $reset = or $reset (eq (include "ndp.textAt" (list $file "health" "recovery" "autoreset")) "true") -}}
  {{- $dra = or $dra (eq (include "ndp.textAt" (list $file "api")) "dra") -}}
  {{- $layout = or $layout (include "ndp.textAt" (list $file "mig" "layout")) -}}
  {{- $mps = or $mps (ne (include "ndp.textAt" (list $file "sharing" "mps" "resources")) "") -}}
{{- end -}}
{{ dict "strategies" (compact $strategies | join ",") "mig" $mig "layout" $layout "mps" $mps "autoReset" $reset "dra" $dra | toJson }}
{{- end }}

{{/* list MAP KEY...: like dig, but empty if something on the way is not a map. */}}
{{- define "ndp.textAt" -}}
{{- $value := first . -}}
{{- range rest . }}{{ $value = get (kindIs "map" $value | ternary $value dict) . }}{{ end -}}
{{ $value | default "" }}
{{- end }}
