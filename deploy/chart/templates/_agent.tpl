{{/* "true" if admission policies limit the tokens. They need Kubernetes 1.30, as does the node's name in a token. */}}
{{- define "ndp.hasPolicies" -}}
{{- $wanted := .Values.agent.admissionPolicies -}}
{{ kindIs "bool" $wanted | ternary $wanted (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- end }}

{{/* "true" if the agent may change its Node. Without a policy that means all nodes, so the user must ask for it. */}}
{{- define "ndp.labelsNode" -}}
{{- $wanted := .Values.agent.labelNode -}}
{{ and (not (empty .Values.agent.enabled)) (kindIs "bool" $wanted | ternary $wanted (include "ndp.hasPolicies" .)) }}
{{- end }}

{{/* "true" if `ndp-kube find-gpus` runs on all nodes: when NVIDIA's chart would install Node Feature Discovery. */}}
{{- define "ndp.findsGpus" -}}
{{- $nfd := (.Values.nfd).enabled -}}
{{ and (eq (include "ndp.labelsNode" .) "true") (kindIs "bool" $nfd | ternary $nfd (not (empty (.Values.gfd).enabled))) }}
{{- end }}

{{/* A regular expression for the names of src/offer/labels. Others in nvidia.com choose configurations and start pods. */}}
{{- define "ndp.ownLabels" -}}
^nvidia[.]com/({{ list
  "gfd[.]timestamp"
  "ndp[.]full"
  "gpu[.](machine|mode|clique)"
  (.Values.mig.fromLabel | ternary "mig[.](capable|strategy|config[.]state)" "mig[.](capable|strategy)")
  "mps[.]capable"
  "vgpu[.](present|host-driver-(version|branch))"
  "cuda[.](driver|runtime)(-version)?[.](full|major|minor|revision|rev)"
  "(gpu|gpu-.+|mig-.*)[.](product|count|replicas|sharing-strategy|memory|family|compute[.](major|minor))"
  "(gpu|mig-.*)[.](multiprocessors|slices[.][gc]i|engines[.](copy|decoder|encoder|jpeg|ofa))"
  | join "|" }})$
{{- end }}

{{/* A regular expression for the GPU Operator's labels in src/shared/report/monitor_labels.h. */}}
{{- define "ndp.monitorLabels" -}}
nvidia[.]com/gpu[.]deploy[.]dcgm(-exporter)?(-dra)?
{{- end }}

{{/*
A binding, and its policy up to the variable `node`: the node of the token's pod.
list CONTEXT SUFFIX SUFFIX-OF-THE-ACCOUNT API-GROUP RESOURCES
*/}}
{{- define "ndp.policyHead" -}}
{{- $context := first . -}}
{{- $metadata := include "ndp.metadata" (list $context (index . 1)) | fromYaml -}}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  {{- omit $metadata "namespace" | toYaml | nindent 2 }}
spec:
  policyName: {{ $metadata.name }}
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  {{- omit $metadata "namespace" | toYaml | nindent 2 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [{{ index . 3 | quote }}], apiVersions: ["*"], resources: [{{ index . 4 }}], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
  # The namespace is not compared, because Kustomize can move the service account without updating this expression.
  - name: account
    expression: request.userInfo.username.endsWith(':{{ include "ndp.fullname" $context }}{{ index . 2 }}')
  variables:
  - name: node
    expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][0].orValue('')
{{- end }}

{{/* An expression for the keys that were added to a map of the object, changed or removed: PATH */}}
{{- define "ndp.changedKeys" -}}
{{- $new := printf "dyn(object).%s.orValue({})" . -}}
{{- $old := printf "dyn(oldObject).%s.orValue({})" . -}}
{{ $new }}.filter(k, !(k in {{ $old }})) +
      {{ $old }}.filter(k, !(k in {{ $new }}) ||
      {{ $new }}[k] != {{ $old }}[k])
{{- end }}

{{/* What follows ndp.policyHead in both policies for Node objects. A patch of nodes/status can change metadata too. */}}
{{- define "ndp.nodePolicy" }}
  - name: changedMetadata
    expression: >-
      {{ include "ndp.changedKeys" "?metadata" }}
  - name: changedLabels
    expression: >-
      {{ include "ndp.changedKeys" "metadata.?labels" }}
  - name: changedAnnotations
    expression: >-
      {{ include "ndp.changedKeys" "metadata.?annotations" }}
  - name: changedStatus
    expression: >-
      {{ include "ndp.changedKeys" "?status" }}
  validations:
  - expression: object.metadata.name == variables.node
    message: ndp can change only the node on which it runs
  - expression: object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences
    message: ndp cannot change the owners of a node, which could have it deleted
  - expression: >-
      object.?spec == oldObject.?spec &&
      variables.changedMetadata.all(k, k in ['labels', 'annotations', 'managedFields'])
    message: ndp cannot change the spec or finalizers of a node
{{- end }}
