{{/* What the schema cannot say. Each message begins with the value's name. */}}
{{- define "ndp.validate" -}}
{{- $v := .Values -}}
{{- if and $v.strictValues .Ndp.unknown -}}
{{- fail (printf "strictValues: %s" (join "\n" .Ndp.unknown)) -}}
{{- end -}}
{{- if $v.namespace -}}
{{- fail "namespace: is not a value. Use --namespace, or namespaceOverride" -}}
{{- end -}}
{{- if and (eq .Release.Namespace "default") (eq (include "ndp.namespace" .) "default") (not $v.allowDefaultNamespace) -}}
{{- fail "allowDefaultNamespace: the namespace is 'default'. Choose another one with --namespace, for example kube-system, or set allowDefaultNamespace=true" -}}
{{- end -}}
{{- with $v.deviceListStrategy -}}
{{- if not (regexMatch "^(auto|driver-mounts|cdi-mounts|(envvar|volume-mounts|cdi-annotations|cdi-cri|,)+)$" .) -}}
{{- fail (printf "deviceListStrategy: '%s' is not valid; expected auto, driver-mounts, cdi-mounts, or a comma separated list of envvar, volume-mounts, cdi-annotations and cdi-cri" .) -}}
{{- end -}}
{{- end -}}
{{- $fallbacks := splitList "," $v.config.fallbackStrategies -}}
{{- with without $fallbacks "" "named" "single" "empty" -}}
{{- fail (printf "config.fallbackStrategies: %q is not valid; expected named, single or empty" (first .)) -}}
{{- end -}}
{{- if not (and (le 1 (int $v.devicePlugin.port)) (le (int $v.devicePlugin.port) 65535)) -}}
{{- fail "devicePlugin.port: expected a number from 1 to 65535" -}}
{{- end -}}
{{- if $v.devicePlugin.enabled }}{{ include "ndp.validateMig" $v }}{{ end -}}

{{- if and $v.config.name $v.config.map -}}
{{- fail "config.name, config.map: set only one of them" -}}
{{- end -}}
{{- $names := keys $v.config.map | sortAlpha | join ", " -}}
{{- if not $v.agent.enabled -}}
{{- if $v.mig.fromLabel -}}
{{- fail "mig.fromLabel: the agent reads the label. Set agent.enabled=true, or use mig.layout" -}}
{{- end -}}
{{- if $v.gfd.enabled -}}
{{- fail "gfd.enabled: the node labels come from the agent. Set agent.enabled=true, or gfd.enabled=false" -}}
{{- end -}}
{{- if gt (len $v.config.map) 1 -}}
{{- fail (printf "config.map: has %s. Set agent.enabled=true, which chooses one by the node's label, or keep only one" $names) -}}
{{- end -}}
{{- if and $v.config.name (not $v.config.default) -}}
{{- fail (printf "config.default: name the file in ConfigMap %s that has the configuration" $v.config.name) -}}
{{- end -}}
{{- else if $v.config.map -}}
{{- if not (or $v.config.default (has "empty" $fallbacks)
      (and (has "named" $fallbacks) (hasKey $v.config.map "default"))
      (and (has "single" $fallbacks) (eq (len $v.config.map) 1))) -}}
{{- fail (printf "config.default: config.map has %s. Say which one is for nodes without the label nvidia.com/device-plugin.config" $names) -}}
{{- end -}}
{{- end -}}
{{- if and $v.agent.enabled $v.agent.nodeCondition (ne (include "ndp.hasPolicies" .) "true") -}}
{{- fail "agent.nodeCondition: needs Kubernetes 1.30 or later, and agent.admissionPolicies" -}}
{{- end -}}
{{- if not (or (kindIs "invalid" $v.dra.evictMinAge) (regexMatch `^([0-9]+[smh])*$` (toString $v.dra.evictMinAge))) -}}
{{- fail (printf "dra.evictMinAge: '%v' is not a duration; expected e.g. 10m or 0s" $v.dra.evictMinAge) -}}
{{- end -}}
{{- if $v.agent.evict -}}
{{- if not (and $v.agent.enabled (eq (include "ndp.hasPolicies" .) "true") (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version)) -}}
{{- fail "agent.evict: needs Kubernetes 1.30 or later, agent.enabled and agent.admissionPolicies. Without a policy, the agent could delete any pod" -}}
{{- end -}}
{{- if not (regexMatch `^([0-9]+[smh])+$` (toString $v.agent.evictMinAge)) -}}
{{- fail (printf "agent.evictMinAge: '%v' is not a duration; expected e.g. 10m or 0s" $v.agent.evictMinAge) -}}
{{- end -}}
{{- end -}}
{{- if $v.agent.pauseMonitors -}}
{{- if ne (include "ndp.labelsNode" .) "true" -}}
{{- fail "agent.pauseMonitors: needs agent.enabled and agent.labelNode, which is on by default from Kubernetes 1.30" -}}
{{- end -}}
{{- with list $v.nodeSelector $v.affinity $v.mps.nodeSelector | toJson | regexFind (printf `"(%s|nvidia[.]com/ndp[.]pause-monitors)"` (include "ndp.monitorLabels" .)) -}}
{{- fail (printf "agent.pauseMonitors: a pause would stop ndp itself, because its pods select the label %s. Remove it from nodeSelector and affinity" .) -}}
{{- end -}}
{{- end -}}
{{- with $v.agent.repairCondition | toString -}}
{{- if or (not (regexMatch `^[\w./-]+$` .)) (has . (list "Ready" "MemoryPressure" "DiskPressure" "PIDPressure" "NetworkUnavailable" "GPUHealthy")) -}}
{{- fail (printf "agent.repairCondition: '%s' is not a free type of condition; expected e.g. AcceleratedHardwareReady" .) -}}
{{- end -}}
{{- if not (and $v.agent.enabled (eq (include "ndp.hasPolicies" $) "true")) -}}
{{- fail "agent.repairCondition: needs Kubernetes 1.30 or later, agent.enabled and agent.admissionPolicies" -}}
{{- end -}}
{{- if not (regexMatch `^[1-9][0-9]{0,3}$` (toString $v.agent.repairGpus)) -}}
{{- fail (printf "agent.repairGpus: '%v' is not a number of GPUs; expected 1 or more" $v.agent.repairGpus) -}}
{{- end -}}
{{- if not (regexMatch `^([0-9]+[smh])+$` (toString $v.agent.repairDriverWait)) -}}
{{- fail (printf "agent.repairDriverWait: '%v' is not a duration; expected e.g. 15m" $v.agent.repairDriverWait) -}}
{{- end -}}
{{- end -}}
{{- if and $v.config.map $v.config.default (not (hasKey $v.config.map $v.config.default)) -}}
{{- fail (printf "config.default: config.map has no '%s'" $v.config.default) -}}
{{- end -}}
{{- range $name, $text := $v.config.map -}}
{{- $config := fromYaml $text -}}
{{- if $config.Error -}}
{{- fail (printf "config.map.%s: %s" $name $config.Error) -}}
{{- end -}}
{{- end -}}
{{- if and $v.devicePlugin.enabled $v.mps.disableMPS }}{{ include "ndp.validateWithoutMps" . }}{{ end -}}

{{- $rolling := $v.updateStrategy.rollingUpdate -}}
{{- if and (ne $v.updateStrategy.type "OnDelete") (not (kindIs "invalid" $rolling.maxUnavailable))
      (eq (include "ndp.isPositive" $rolling.maxSurge | empty) (include "ndp.isPositive" $rolling.maxUnavailable | empty)) -}}
{{- fail "updateStrategy.rollingUpdate: one of maxSurge and maxUnavailable must be 0, and the other one more than that" -}}
{{- end -}}
{{- end }}

{{/* The plugin would not start with these, or refuse the layout on every node. */}}
{{- define "ndp.validateMig" -}}
{{- $env := .devicePlugin.env -}}
{{- $layout := $env.MIG_LAYOUT | default .mig.layout -}}
{{- $strategy := $env.MIG_STRATEGY | default .migStrategy -}}
{{- if and (or $layout .mig.fromLabel) (eq ($env.DEVICE_ID_STRATEGY | default .deviceIDStrategy) "index") -}}
{{- fail "deviceIDStrategy: a new MIG layout can change the indices of devices that pods hold. Use uuid with mig.layout and mig.fromLabel" -}}
{{- end -}}
{{- /* An own file can have any name, and give a default name another meaning. */ -}}
{{- $own := or .mig.configMap $env.MIG_CONFIG_FILE .config.name (toJson .config.map | lower | contains "configfile") -}}
{{- if and $layout (not $own) -}}
{{- if not (regexMatch `^all-(disabled|enabled|balanced|[0-9]+g\.[0-9]+gb([.+-].+)?)$` $layout) -}}
{{- fail (printf "mig.layout: %q is unknown; expected all-disabled, all-enabled, all-balanced, a name such as all-1g.10gb, or one from mig.configMap" $layout) -}}
{{- end -}}
{{- if or (and (eq $strategy "none") (ne $layout "all-disabled")) (and (eq $strategy "single") (eq $layout "all-balanced")) -}}
{{- fail (printf "migStrategy: %s cannot advertise the devices of the MIG layout %s. Use mixed, or omit migStrategy" $strategy $layout) -}}
{{- end -}}
{{- end -}}
{{- end }}

{{/* Without a cluster, lookup finds no file of config.name. The plugin then refuses such a file itself. */}}
{{- define "ndp.validateWithoutMps" -}}
{{- $v := .Values -}}
{{- if $v.mps.enabled -}}
{{- fail "mps.disableMPS, mps.enabled: set only one of them" -}}
{{- end -}}
{{- $files := $v.config.map -}}
{{- with $v.config.name }}{{ $files = (lookup "v1" "ConfigMap" (include "ndp.namespace" $) .).data }}{{ end -}}
{{- range $name, $text := $files -}}
{{- if (include "ndp.readFiles" (list $text) | fromJson).mps -}}
{{- fail (printf "mps.disableMPS: the file %s in %s has sharing.mps, which needs the MPS pods. Remove one of the two settings" $name (empty $v.config.name | ternary "config.map" (print "ConfigMap " $v.config.name))) -}}
{{- end -}}
{{- end -}}
{{- end }}
