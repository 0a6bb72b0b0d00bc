{{/*
Every template includes this first. Afterwards, .Values has each known key with its proper type, and .Ndp has what
follows from the values (_needs.tpl) and the warnings.

Helm does not ensure this: a null removes a default, --set-string makes text of everything, and --reuse-values replaces
values.yaml by that of the old chart. Templates cannot read values.yaml or the schema, so files/keys.json repeats both.
*/}}
{{- define "ndp.prepare" -}}
{{- if not .Ndp -}}
  {{- $_ := set . "Values" (toJson .Values | fromJson) -}}
  {{- $_ := set . "Ndp" (dict "keys" (.Files.Get "files/keys.json" | fromJson) "unknown" list "warnings" list) -}}
  {{- include "ndp.takeOldPlacement" . -}}
  {{- range $path, $key := .Ndp.keys }}{{ include "ndp.normalize" (list $ $path $key) }}{{ end -}}
  {{- include "ndp.findUnknown" (list . "" .Values) -}}
  {{- if eq (toString .Values.nfd.worker.enable) "false" }}{{ $_ := set .Values.nfd "enabled" false }}{{ end -}}
  {{- include "ndp.replaceNvidiaImage" . -}}
  {{- include "ndp.chooseName" . -}}
  {{- include "ndp.validate" . -}}
  {{- include "ndp.checkPodLabels" . -}}
  {{- include "ndp.findNeeds" . -}}
  {{- include "ndp.checkDriverAccess" . -}}
  {{- include "ndp.findClasses" . -}}
  {{- include "ndp.checkUpgrade" . -}}
  {{- include "ndp.checkTakeover" . -}}
  {{- include "ndp.findWarnings" . -}}
{{- end -}}
{{- end }}

{{/* list CONTEXT TEXT */}}
{{- define "ndp.warn" -}}
{{- $ndp := (first .).Ndp -}}
{{- $_ := set $ndp "warnings" (regexReplaceAll "[\\pC\\pZ]" (last .) " " | append $ndp.warnings) -}}
{{- end }}

{{/* A scalar as text. toString would write 20250101 as 2.0250101e+07. */}}
{{- define "ndp.text" -}}
{{ kindIs "string" . | ternary . (toJson .) }}
{{- end }}

{{/* list CONTEXT PATH KEY. Paths come in sorted order, so the sections above this one exist already. */}}
{{- define "ndp.normalize" -}}
{{- $path := index . 1 -}}
{{- $key := last . -}}
{{- $name := splitList "." $path | last -}}
{{- $section := (first .).Values -}}
{{- range splitList "." $path | initial }}{{ $section = get $section . }}{{ end -}}
{{- $value := get $section $name -}}
{{- if has (toJson $value) (list "null" `""` "[]" "{}") -}}
  {{- $_ := set $section $name $key.unset -}}
{{- else if and (eq $key.kind "flag") (kindIs "string" $value) -}}
  {{- $_ := set $section $name (eq (lower $value) "true") -}}
  {{- include "ndp.warn" (list (first .) (printf "%s: the text %q is read as %s. NVIDIA's chart ignores such a text, or takes it for true." $path $value (lower $value))) -}}
{{- else if and (has $key.kind (list "count" "port")) (not (hasSuffix "%" (toString $value))) -}}
  {{- $_ := set $section $name (int $value) -}}
{{- else if eq $key.kind "text" -}}
  {{- $_ := set $section $name (include "ndp.text" $value) -}}
{{- else if eq $key.kind "words" -}}
  {{- $_ := set $section $name (join "," $value | nospace) -}}
{{- else if and (eq $key.kind "variables") (kindIs "slice" $value) -}}
  {{- /* People copy this form from the GPU Operator's values. NVIDIA's chart ignores it, so it must not begin to count. */ -}}
  {{- $_ := set $section $name $key.unset -}}
  {{- $ndp := (first .).Ndp -}}
  {{- $_ := set $ndp "unknown" (printf "%s: a list has no effect, as in NVIDIA's chart. Expected a map such as {NAME: value}." $path | append $ndp.unknown) -}}
{{- else if has $key.kind (list "texts" "variables" "files" "map") -}}
  {{- range $entry, $content := $value -}}
    {{- if kindIs "invalid" $content -}}
      {{- $_ := unset $value $entry -}}
    {{- else if has $key.kind (list "texts" "variables") -}}
      {{- $_ := set $value $entry (include "ndp.text" $content) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* list CONTEXT PREFIX SECTION */}}
{{- define "ndp.findUnknown" -}}
{{- $root := first . -}}
{{- range $name, $value := last . -}}
  {{- $path := print (index $ 1) $name -}}
  {{- $key := get $root.Ndp.keys $path -}}
  {{- if and $key (contains "." $name) -}}
    {{- $_ := set $root.Ndp "unknown" (printf "%q: unknown key. In a file, write each part of the name on its own level." $path | append $root.Ndp.unknown) -}}
  {{- else if not $key -}}
    {{- $nearest := include "ndp.nearestKey" (list $root (trunc 60 $path)) -}}
    {{- /* A new file `default` would replace the only file on nodes without a label, and config.name forbids config.map. */ -}}
    {{- $place := or $root.Values.config.map $root.Values.config.name | empty | ternary "the text of config.map.default" (print "each file of " ($root.Values.config.name | empty | ternary "config.map" "the ConfigMap of config.name") " that your nodes use") -}}
    {{- $hint := has $name (list "version" "flags" "sharing" "timeSlicing" "health" "recovery" "autoReset" "devices" "imex") | ternary (printf " Keys of the configuration file belong in %s." $place) (and $nearest (printf " The nearest known key is %s." $nearest)) -}}
    {{- $_ := set $root.Ndp "unknown" (printf "%q: unknown key.%s" $path $hint | append $root.Ndp.unknown) -}}
  {{- else if has $path (list "resources" "mps.resources" "devicePlugin.resources" "gfd.resources" "configManager.resources" "test.resources") -}}
    {{- range $other, $_ := omit $value "requests" "limits" "claims" -}}
      {{- $_ := set $root.Ndp "unknown" (printf "%q: unknown key. Expected requests or limits." (print $path "." $other) | append $root.Ndp.unknown) -}}
    {{- end -}}
  {{- else if eq $key.kind "section" -}}
    {{- include "ndp.findUnknown" (list $root (print $path ".") $value) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
list CONTEXT PATH. Compares the letters and pairs of letters of the last part, so that it also finds a key in the wrong
section. Keys of the same section are preferred, and then those of the top level. Empty if no key is alike.
*/}}
{{- define "ndp.nearestKey" -}}
{{- $parts := last . | lower | splitList "." -}}
{{- $word := printf "<%s>" (last $parts) -}}
{{- $pairs := concat (regexFindAll ".." $word -1) (regexFindAll ".." (trimPrefix "<" $word) -1) -}}
{{- $pieces := concat (splitList "" $word) $pairs -}}
{{- $nearest := "" -}}
{{- $best := -1 -}}
{{- range $path, $key := (first .).Ndp.keys -}}
  {{- $known := lower $path | splitList "." -}}
  {{- $other := printf "<%s>" (last $known) -}}
  {{- $shared := 0 -}}
  {{- range $pieces }}{{ if contains . $other }}{{ $shared = add1 $shared }}{{ end }}{{ end -}}
  {{- $score := div (mul 100 $shared) (add (len $word) (max (len $word) (len $other))) -}}
  {{- $score = add $score (deepEqual (initial $parts) (initial $known) | ternary 12 (sub 3 (len $known))) -}}
  {{- /* Many sections have `enabled`, and that of another section enables something else. */ -}}
  {{- $fits := or (not (has (last $parts) (list "enable" "enabled"))) (deepEqual (initial $parts) (initial $known)) -}}
  {{- if and (gt $score $best) (ne $key.kind "ignored") $fits -}}
    {{- if include "ndp.isAlike" (list (last $parts) (last $known) $pairs) }}{{ $best = $score }}{{ $nearest = $path }}{{ end -}}
  {{- end -}}
{{- end -}}
{{ $nearest }}
{{- end }}

{{/* list NAME KNOWN PAIRS_OF_NAME. Not empty if NAME is a misspelling or a part of KNOWN, or mostly consists of it. */}}
{{- define "ndp.isAlike" -}}
{{- $name := first . -}}
{{- $known := index . 1 -}}
{{- $pairs := add1 (max (len $name) (len $known)) -}}
{{- $missing := $pairs -}}
{{- range last . }}{{ if contains . (printf "<%s>" $known) }}{{ $missing = sub $missing 1 }}{{ end }}{{ end -}}
{{- $misspelt := or (le $missing (max 2 (div $pairs 3))) (deepEqual (splitList "" $name | sortAlpha) (splitList "" $known | sortAlpha)) -}}
{{- $isPart := and (gt (len $name) 2) (contains $name $known) -}}
{{- $isLonger := and (contains $known $name) (gt (mul 2 (len $known)) (len $name)) -}}
{{- if or $misspelt $isPart $isLonger }}true{{ end -}}
{{- end }}

{{/*
Up to 0.14, NVIDIA's chart has an empty affinity, and takes the nodes from `gfd`. Only --reuse-values can leave an
empty map here: Helm merges the user's own with our default.
*/}}
{{- define "ndp.takeOldPlacement" -}}
{{- $gfd := .Values.gfd | default dict -}}
{{- if and (eq (toJson .Values.affinity) "{}") $gfd.enabled -}}
  {{- $_ := set .Values "nodeSelector" (.Values.nodeSelector | default $gfd.nodeSelector) -}}
  {{- $_ := set .Values "affinity" $gfd.affinity -}}
  {{- if not (or .Values.nodeSelector .Values.affinity) -}}
    {{- $_ := set .Values "nodeSelector" (dict "feature.node.kubernetes.io/pci-10de.present" "true") -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/*
Many values name NVIDIA's image, or only its version. That image does not have our programs.
NVIDIA's tags begin with v, and those that ndp puts in the chart's own repository never do. Any other repository is the
user's, and can have ndp under any tag, so its tag stays.
*/}}
{{- define "ndp.replaceNvidiaImage" -}}
{{- $image := .Values.image -}}
{{- $given := include "ndp.image" . -}}
{{- $ours := (get .Ndp.keys "image.repository").unset -}}
{{- if or (hasPrefix "nvcr.io/nvidia/" $image.repository) (and (eq $image.repository $ours) (regexMatch `^v[0-9]+\.[0-9]+\.[0-9]+` $image.tag)) -}}
  {{- $_ := set $image "repository" $ours -}}
  {{- $_ := set $image "tag" "" -}}
  {{- include "ndp.warn" (list . (printf "image: %s names NVIDIA's image or version. The pods use %s instead. Set image.repository and image.tag to your copy of ndp." $given (include "ndp.image" .))) -}}
{{- else if contains "k8s-device-plugin" $image.repository -}}
  {{- include "ndp.warn" (list . (printf "image.repository: %s looks like a copy of NVIDIA's image. The pods start only with ndp's." $image.repository)) -}}
{{- else if and (eq (base $image.repository) "ndp") (hasPrefix "v0." $image.tag) (ne (splitList "@" $image.tag | first) (print "v" .Chart.AppVersion)) -}}
  {{- include "ndp.warn" (list . (printf "image.tag: looks like a tag of NVIDIA's, but the pods use %s as given. If the tag is left from NVIDIA's values, delete it, or the pods cannot pull their image." $given)) -}}
{{- end -}}
{{- end }}
