{{/*
Refuses a command that would take over the nodes of another plugin, or discard the configuration that the nodes use.
Flux cannot answer a question, so each refusal can be resolved with values. docs/reference/install.md lists them.
*/}}
{{- define "ndp.checkTakeover" -}}
{{- if .Values.devicePlugin.enabled -}}
  {{- if .Ndp.installed -}}
    {{- include "ndp.refuseLostConfig" . -}}
    {{- include "ndp.refuseOtherDefaultFile" . -}}
  {{- /* A forbidden lookup would fail the installation, but whoever may install the agent may also read nodes. */ -}}
  {{- else if and .Release.IsInstall .Values.agent.enabled -}}
    {{- include "ndp.refuseSecondRelease" . -}}
    {{- include "ndp.refuseOtherPlugin" . -}}
    {{- include "ndp.refuseDraDriver" . -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "ndp.refuseLostConfig" -}}
{{- if and (include "ndp.replacesNvidiaChart" .) (toJson .Ndp.installed.volumes | contains "available-configs")
      (not (or .Values.config.map .Values.config.name)) -}}
  {{- fail "config: this release runs NVIDIA's plugin with a configuration file, and these values have none, so its settings would be lost. See docs/migrate.md. To drop them, set config.default to default, and config.map.default to 'version: v1'" -}}
{{- end -}}
{{- end }}

{{/* Fails if a new file `default` would take the place of the file that nodes without a label use. */}}
{{- define "ndp.refuseOtherDefaultFile" -}}
{{- $config := .Values.config -}}
{{- if and (hasKey $config.map "default") (not $config.default) -}}
  {{- $name := print (include "ndp.fullname" .) "-configs" -}}
  {{- range .Ndp.installed.volumes -}}
    {{- if and .configMap (has .name (list "configs" "config" "available-configs")) }}{{ $name = .configMap.name }}{{ end -}}
  {{- end -}}
  {{- $files := (lookup "v1" "ConfigMap" (include "ndp.namespace" .) $name).data | default dict -}}
  {{- $env := dict "FALLBACK_STRATEGIES" "single" -}}
  {{- range .Ndp.installed.containers }}{{ range .env }}{{ $_ := set $env .name (.value | default "") }}{{ end }}{{ end -}}
  {{- $used := $env.DEFAULT_CONFIG | default "" -}}
  {{- if and (not $used) (eq (len $files) 1) (contains "single" $env.FALLBACK_STRATEGIES) }}{{ $used = keys $files | first }}{{ end -}}
  {{- $switches := or (contains "named" $config.fallbackStrategies) (eq (len $config.map) 1) -}}
  {{- if and $switches (hasKey $files $used) (not (hasKey $files "default")) (ne (get $files $used | trim) (trim $config.map.default)) -}}
    {{- fail (printf "config.map.default: your nodes use the file %q of ConfigMap %s, and would lose its settings if they switched to this new file. Add the new settings to that file instead; see docs/install.md#add-a-setting-to-the-configuration-file. If the nodes should switch, set config.default to default" $used $name) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "ndp.refuseSecondRelease" -}}
{{- /* Tenants can create a DaemonSet with any labels, but no ClusterRoleBinding. */ -}}
{{- range (lookup "rbac.authorization.k8s.io/v1" "ClusterRoleBinding" "" "").items -}}
  {{- $name := trimSuffix "-agent" .metadata.name -}}
  {{- $account := .subjects | default (list dict) | first -}}
  {{- /* In a subchart, the label has the alias. */ -}}
  {{- $is_ours := or (dig "metadata" "labels" "helm.sh/chart" "" . | regexMatch "^ndp-[0-9]") (eq (get $account "name") (print $name "-service-account")) -}}
  {{- if and $is_ours (hasSuffix "-agent" .metadata.name) $account.namespace -}}
    {{- $daemonset := lookup "apps/v1" "DaemonSet" $account.namespace $name -}}
    {{- $pod := dig "spec" "template" "spec" dict $daemonset -}}
    {{- $release := dig "metadata" "annotations" "meta.helm.sh/release-name" "" $daemonset -}}
    {{- $namespace := dig "metadata" "annotations" "meta.helm.sh/release-namespace" "" $daemonset -}}
    {{- if and $release (not (dig "metadata" "deletionTimestamp" "" $daemonset)) (toJson $pod | contains "nvidia-device-plugin-ctr")
          (not (and (eq $release $.Release.Name) (eq $namespace $.Release.Namespace))) (include "ndp.sharesNodes" (list $ $pod)) -}}
      {{- fail (printf "ndp is already installed as the release %s in the namespace %s, and this would start a second ndp on its nodes. To change that release, see docs/install.md#recover-the-file-from-the-cluster. A second release needs nodes that the first does not select; see docs/reference/install.md#install-a-second-release" $release $namespace) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
list CONTEXT POD-SPEC: not empty if this release would reach one of that pod's nodes. If the pod has none, its pool may
be scaled to zero, so the values must choose other nodes.
*/}}
{{- define "ndp.sharesNodes" -}}
{{- $context := first . -}}
{{- $pod := last . -}}
{{- $has_nodes := false -}}
{{- range (lookup "v1" "Node" "" "").items -}}
  {{- if include "ndp.runsOn" (list $pod .) }}{{ $has_nodes = true }}{{ include "ndp.getsPlugin" (list $context .) }}{{ end -}}
{{- end -}}
{{- $is_equal := and (deepEqual $context.Values.nodeSelector ($pod.nodeSelector | default dict))
      (eq (toJson ($context.Values.affinity).nodeAffinity) (toJson ($pod.affinity).nodeAffinity)) -}}
{{- if and (not $has_nodes) (or $is_equal (include "ndp.hasDefaultPlacement" $context.Values)) }}true{{ end -}}
{{- end }}

{{- define "ndp.refuseOtherPlugin" -}}
{{- if include "ndp.hasDefaultPlacement" .Values -}}
  {{- $served := list -}}
  {{- range $node := (lookup "v1" "Node" "" "").items -}}
    {{- /* The Node of a machine that is powered off keeps its last allocatable GPUs. */ -}}
    {{- $is_down := false -}}
    {{- range dig "status" "conditions" list . }}{{ if eq .type "Ready" }}{{ $is_down = eq .status "Unknown" }}{{ end }}{{ end -}}
    {{- if and (not $is_down) (include "ndp.gpuStates" . | contains "allocatable") -}}
      {{- if include "ndp.getsPlugin" (list $ .) }}{{ $served = append $served .metadata.name }}{{ end -}}
    {{- end -}}
  {{- end -}}
  {{- with $served -}}
    {{- fail (printf "nodeSelector: another plugin already advertises GPUs on %d node(s): %s. To try ndp beside it, see docs/observe.md. To replace it, see docs/migrate.md. If you have just uninstalled that plugin or ndp, retry when these nodes have no allocatable GPUs. Otherwise choose ndp's nodes with a nodeSelector; {kubernetes.io/os: linux} selects all" (len .) (sortAlpha . | join " " | abbrev 200)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* NVIDIA's DRA driver makes no GPUs allocatable. Only with DRA can the plugin see that driver, and wait for it. */}}
{{- define "ndp.refuseDraDriver" -}}
{{- $api := "" -}}
{{- range list "resource.k8s.io/v1beta1" "resource.k8s.io/v1beta2" "resource.k8s.io/v1" -}}
  {{- if $.Capabilities.APIVersions.Has (print . "/ResourceSlice") }}{{ $api = . }}{{ end -}}
{{- end -}}
{{- if and $api (not .Ndp.dra) (include "ndp.hasDefaultPlacement" .Values) -}}
  {{- $with_slices := dict -}}
  {{- range (lookup $api "ResourceSlice" "" "").items -}}
    {{- if and (eq .spec.driver "gpu.nvidia.com") .spec.nodeName .spec.devices -}}
      {{- $_ := set $with_slices .spec.nodeName true -}}
    {{- end -}}
  {{- end -}}
  {{- $served := list -}}
  {{- if $with_slices -}}
    {{- range (lookup "v1" "Node" "" "").items -}}
      {{- if hasKey $with_slices .metadata.name -}}
        {{- if include "ndp.getsPlugin" (list $ .) }}{{ $served = append $served .metadata.name }}{{ end -}}
      {{- end -}}
    {{- end -}}
  {{- end -}}
  {{- with $served -}}
    {{- fail (printf "nodeSelector: a DRA driver already publishes the GPUs of %d node(s): %s. Claims and plain pods could get the same GPU. To replace that driver, see docs/migrate.md. If you have uninstalled that driver or ndp, delete the remaining ResourceSlices of gpu.nvidia.com. Otherwise set a nodeSelector that selects only other nodes" (len .) (sortAlpha . | join " " | abbrev 200)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Not empty if the values leave the choice of nodes to the chart. Templates cannot read values.yaml, so a label identifies
its affinity. A copy of that affinity which excludes some nodes is a choice, as are all values of `kubectl ndp migrate`.
*/}}
{{- define "ndp.hasDefaultPlacement" -}}
{{- $required := toJson (.affinity.nodeAffinity).requiredDuringSchedulingIgnoredDuringExecution -}}
{{- if and (not .nodeSelector) (contains "gke-no-default-nvidia-gpu-device-plugin" $required) (not (regexMatch "NotIn|DoesNotExist|matchFields" $required)) }}true{{ end -}}
{{- end }}

{{/* Of a Node: has the word `allocatable` if some of its GPUs are, and `withheld` if some are not. */}}
{{- define "ndp.gpuStates" -}}
{{- range $name, $capacity := dig "status" "capacity" dict . -}}
  {{- /* Network cards can have any name under nvidia.com, so a renamed GPU is recognised by its product label. */ -}}
  {{- if or (regexMatch `^nvidia\.com/(gpu([._-].*)?|mig-.*|[pv]gpu|.*\.shared)$` $name)
        (and (hasPrefix "nvidia.com/" $name) (dig "metadata" "labels" (print $name ".product") "" $)) -}}
    {{- $allocatable := dig "status" "allocatable" $name $capacity $ | toString -}}
    {{- if ne $allocatable "0" }} allocatable{{ end -}}
    {{- if ne $allocatable (toString $capacity) }} withheld{{ end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* list CONTEXT NODE: not empty if this release runs its plugin on that GPU node, possibly after it has labelled it. */}}
{{- define "ndp.getsPlugin" -}}
{{- $v := (first .).Values -}}
{{- $node := last . -}}
{{- if eq (include "ndp.findsGpus" (first .)) "true" -}}
  {{- $finder := dict "nodeSelector" $v.nfd.worker.nodeSelector "tolerations" $v.tolerations
        "affinity" ($v.nfd.worker.affinity | default (include "ndp.realNodes" . | fromYaml)) -}}
  {{- if include "ndp.runsOn" (list $finder $node) -}}
    {{- $node = merge (dict "metadata" (dict "labels" (dict "nvidia.com/gpu.present" "true"))) $node -}}
  {{- end -}}
{{- end -}}
{{ include "ndp.runsOn" (list $v $node) }}
{{- end }}

{{/* list POD-SPEC NODE: not empty if a DaemonSet puts that pod on the node. The operators Gt and Lt never match. */}}
{{- define "ndp.runsOn" -}}
{{- $pod := first . -}}
{{- $node := last . -}}
{{- $labels := merge (dict "metadata.name" $node.metadata.name) ($node.metadata.labels | default dict) -}}
{{- $runs := false -}}
{{- range (($pod.affinity).nodeAffinity).requiredDuringSchedulingIgnoredDuringExecution | default dict | dig "nodeSelectorTerms" (list dict) -}}
  {{- $matches := true -}}
  {{- range concat (.matchExpressions | default list) (.matchFields | default list) -}}
    {{- $exists := hasKey $labels .key -}}
    {{- $in := and $exists (has (get $labels .key) (.values | default list)) -}}
    {{- $matches = and $matches (get (dict "In" $in "NotIn" (not $in) "Exists" $exists "DoesNotExist" (not $exists)) .operator) -}}
  {{- end -}}
  {{- $runs = or $runs $matches -}}
{{- end -}}
{{- range $key, $value := $pod.nodeSelector }}{{ $runs = and $runs (hasKey $labels $key) (eq (get $labels $key) (toString $value)) }}{{ end -}}
{{- range $taint := ($node.spec).taints -}}
  {{- /* The DaemonSet controller adds tolerations for the taints of a node's conditions. */ -}}
  {{- $tolerated := or (eq .effect "PreferNoSchedule") (hasPrefix "node.kubernetes.io/" .key) -}}
  {{- range $pod.tolerations -}}
    {{- $tolerated = or $tolerated (and (has (.effect | default "") (list "" $taint.effect)) (has (.key | default "") (list "" $taint.key))
          (or (eq (toString .operator) "Exists") (eq (.value | default "" | toString) ($taint.value | default "")))) -}}
  {{- end -}}
  {{- $runs = and $runs $tolerated -}}
{{- end -}}
{{- if $runs }}true{{ end -}}
{{- end }}
