{{- include "ndp.prepare" . }}
{{- if and .Values.test.enabled .Values.devicePlugin.enabled }}
{{- /* Before 1.36, a node with DRA gives GPUs only to claims. */}}
{{- $by_claim := and .Ndp.draByDefault (or (semverCompare "<1.36.0-0" .Capabilities.KubeVersion.Version) .Ndp.oldKubelets) }}
{{- $name := print (include "ndp.fullname" .) "-test" | toYaml }}
{{- if $by_claim }}
# Helm 3 wants a pod's log for each hook of a test, so this has the name of the pod.
apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata:
  name: {{ $name }}
  namespace: {{ include "ndp.namespace" . | toYaml }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  spec:
    devices:
      requests:
      - name: gpu
        {{- $profile := regexFind "/mig-.+" .Values.test.resource | trimPrefix "/mig-" }}
        {{- if $profile }}
        exactly:
          deviceClassName: mig.nvidia.com
          selectors: [{cel: {expression: {{ printf "device.attributes['gpu.nvidia.com'].profile.replace('+', '.') == '%s'" $profile | quote }}}}]
        {{- else }}
        firstAvailable: [{name: whole, deviceClassName: gpu.nvidia.com}, {name: part, deviceClassName: mig.nvidia.com}]
        {{- end }}
---
{{- end }}
# For `helm test`. It stays until the next test, so that its log can be read.
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  namespace: {{ include "ndp.namespace" . | toYaml }}
  # With the labels of the release, the DaemonSet would take it for one of its pods.
  labels:
    {{- include "ndp.selectorLabelsOf" (list . "-test") | list . | include "ndp.withPodLabels" | nindent 4 }}
  annotations:
    helm.sh/hook: test
    helm.sh/hook-delete-policy: before-hook-creation
spec:
  restartPolicy: Never
  {{- merge (pick .Values.test "nodeSelector" "tolerations") (pick .Values "runtimeClassName" "imagePullSecrets")
      | include "ndp.podFields" | nindent 2 }}
  {{- if $by_claim }}
  resourceClaims: [{name: gpu, resourceClaimTemplateName: {{ $name }}}]
  {{- end }}
  containers:
  - name: selftest
    image: {{ include "ndp.image" . }}
    imagePullPolicy: {{ .Values.image.pullPolicy }}
    command: [ndp, selftest]
    # So the GPU is its own, also if the runtime leaves the image's NVIDIA_VISIBLE_DEVICES=all.
    env: [{name: NDP_GPU_REQUESTED, value: "true"}]
    terminationMessagePolicy: FallbackToLogsOnError
    # Root owns the device nodes. If their mode is 0660, other users need a group whose number differs between systems.
    # The root is writable, because crun before 1.28 fails on NVIDIA's hooks otherwise.
    securityContext:
      {{- mergeOverwrite (omit (include "ndp.agentSecurityContext" . | fromYaml) "runAsNonRoot" "runAsUser" "readOnlyRootFilesystem") (dict "runAsUser" 0) | toYaml | nindent 6 }}
    resources:
      {{- /* The pod gets exactly one GPU, even if test.resources names that resource too. */}}
      {{- $resources := dict "limits" (dict .Values.test.resource 1) }}
      {{- if $by_claim }}{{ $resources = dict "claims" (list (dict "name" "gpu")) }}{{ end }}
      {{- range $kind, $amounts := pick .Values.test.resources "requests" "limits" }}
        {{- with omit ($amounts | default dict) $.Values.test.resource }}{{ $_ := merge $resources (dict $kind .) }}{{ end }}
      {{- end }}
      {{- toYaml $resources | nindent 6 }}
{{- end }}
