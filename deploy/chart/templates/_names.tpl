{{/* Names and selectors are as in NVIDIA's chart, so that `helm upgrade` from that one replaces its pods node by node. */}}

{{/*
Sets .Ndp.name. The alias of a subchart replaces the usual name. Earlier versions of this chart ignored the alias; their
releases keep the name, because the selector of a DaemonSet cannot change.
*/}}
{{- define "ndp.chooseName" -}}
{{- $_ := set .Ndp "name" (.Values.nameOverride | default "nvidia-device-plugin") -}}
{{- if and (not .Values.nameOverride) (not (has .Chart.Name (list "ndp" .Ndp.name))) (regexMatch "^[a-z0-9-]+$" .Chart.Name) -}}
  {{- $labels := lookup "apps/v1" "DaemonSet" (include "ndp.namespace" .) (include "ndp.fullname" .) | dig "metadata" "labels" dict -}}
  {{- if not (and (eq (get $labels "app.kubernetes.io/name") .Ndp.name) (eq (get $labels "app.kubernetes.io/instance") .Release.Name)
        (regexMatch (printf "^$|^%s-[0-9]" .Chart.Name) (get $labels "helm.sh/chart"))) -}}
    {{- $_ := set .Ndp "name" .Chart.Name -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{- define "ndp.name" -}}
{{ .Ndp.name | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "ndp.fullname" -}}
{{- $name := include "ndp.name" . -}}
{{- $full := contains $name .Release.Name | ternary .Release.Name (printf "%s-%s" .Release.Name $name) -}}
{{ .Values.fullnameOverride | default $full | trunc 63 | trimSuffix "-" }}
{{- end }}

{{- define "ndp.namespace" -}}
{{ .Values.namespaceOverride | default .Release.Namespace }}
{{- end }}

{{- define "ndp.releaseLabels" -}}
{{ dict "app.kubernetes.io/name" (include "ndp.name" .) "app.kubernetes.io/instance" .Release.Name | merge dict .Values.selectorLabelsOverride | toYaml }}
{{- end }}

{{/* Of the plugin's pods. Up to 0.4 the component had another name than in NVIDIA's chart, and a selector cannot change. */}}
{{- define "ndp.pluginLabels" -}}
{{- $installed := dict -}}
{{- if .Values.componentSelectorLabels.enabled -}}
  {{- $installed = lookup "apps/v1" "DaemonSet" (include "ndp.namespace" .) (include "ndp.fullname" .) | dig "spec" "selector" "matchLabels" dict -}}
{{- end -}}
{{ include "ndp.releaseLabels" . }}
{{- include "ndp.componentLabel" (list . (get $installed "app.kubernetes.io/component" | default "k8s-device-plugin")) }}
{{- end }}

{{- define "ndp.selectorLabels" -}}
{{- if .Values.selectorLabelsOverride -}}
{{ toYaml .Values.selectorLabelsOverride }}
{{- else -}}
{{ include "ndp.pluginLabels" . }}
{{- end }}
{{- end }}

{{/* list CONTEXT COMPONENT */}}
{{- define "ndp.componentLabel" -}}
{{- if and (first .).Values.componentSelectorLabels.enabled (not (first .).Values.selectorLabelsOverride) }}
app.kubernetes.io/component: {{ last . }}
{{- end }}
{{- end }}

{{/* The selector of another DaemonSet than the plugin's: list CONTEXT SUFFIX */}}
{{- define "ndp.selectorLabelsOf" -}}
app.kubernetes.io/name: {{ include "ndp.name" (first .) | trunc (sub 63 (len (last .)) | int) }}{{ last . }}
app.kubernetes.io/instance: {{ toYaml (first .).Release.Name }}
{{- end }}

{{/*
Removes the keys that selectors use from podLabels. That applies to all pods, because with a key of
selectorLabelsOverride, the plugin's DaemonSet would select the other pods too.
*/}}
{{- define "ndp.checkPodLabels" -}}
{{- range $key, $_ := include "ndp.pluginLabels" . | fromYaml -}}
  {{- if hasKey $.Values.podLabels $key -}}
    {{- $_ := unset $.Values.podLabels $key -}}
    {{- include "ndp.warn" (list $ (printf "podLabels: the key %s is ignored, because a selector of this chart uses it." $key)) -}}
  {{- end -}}
{{- end -}}
{{- end }}

{{/* list CONTEXT LABELS: a pod's own labels, as YAML, and podLabels. Never use the result in a selector. */}}
{{- define "ndp.withPodLabels" -}}
{{ last . | fromYaml | mergeOverwrite (deepCopy (first .).Values.podLabels) | toYaml }}
{{- end }}

{{/* Of an object whose name ends with a suffix: list CONTEXT SUFFIX [NAMESPACE] */}}
{{- define "ndp.metadata" -}}
{{- $suffix := index . 1 -}}
{{- $namespace := slice . 2 | first -}}
{{- with first . -}}
name: {{ print (include "ndp.fullname" .) $suffix | toYaml }}
namespace: {{ $namespace | default (include "ndp.namespace" .) | toYaml }}
labels:
  {{- $chart := printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-._" }}
  {{- dict "app.kubernetes.io/version" .Chart.AppVersion "app.kubernetes.io/managed-by" .Release.Service "helm.sh/chart" $chart
      | merge (include "ndp.releaseLabels" . | fromYaml) | toYaml | nindent 2 }}
{{- end }}
{{- end }}
