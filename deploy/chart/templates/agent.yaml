{{- include "ndp.prepare" . }}
{{- if .Values.agent.enabled }}
{{- $account := printf "%s-service-account" (include "ndp.fullname" .) }}
{{- $metadata := include "ndp.metadata" (list . "-agent") | fromYaml }}
{{- $of_cluster := omit $metadata "namespace" }}
# What `ndp-kube agent` may do. agent-policies.yaml limits the changes to its own node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- toYaml $of_cluster | nindent 2 }}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
- {apiGroups: [""], resources: [events], verbs: [get, create, patch]}
{{- if eq (include "ndp.labelsNode" .) "true" }}
- {apiGroups: [""], resources: [nodes], verbs: [patch]}
{{- end }}
{{- if or .Values.agent.nodeCondition .Values.agent.repairCondition }}
- {apiGroups: [""], resources: [nodes], verbs: [get]}
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
{{- end }}
{{- if .Values.agent.evict }}
- {apiGroups: [""], resources: [pods], verbs: [delete]}
# Never `patch`: the error for an invalid patch shows any pod, before the policy is asked.
- {apiGroups: [""], resources: [pods/status], verbs: [update]}
{{- end }}
{{- if .Ndp.dra }}
{{- if eq (include "ndp.hasPolicies" .) "true" }}
# To list resource names with the amount 0, so that the kubelet starts no pod without its GPU.
- {apiGroups: [""], resources: [nodes/status], verbs: [patch]}
{{- end }}
- {apiGroups: [resource.k8s.io], resources: [resourceslices], verbs: [list, watch, create, update, delete]}
{{- if eq (include "ndp.impersonatesNode" .) "true" }}
# Only to get a claim, and only as the node of the token's pod.
- {apiGroups: [resource.k8s.io], resources: [resourceclaims], verbs: ["impersonate-on:associated-node:get"]}
- {apiGroups: [authentication.k8s.io], resources: [nodes], verbs: ["impersonate:associated-node"]}
{{- else }}
- {apiGroups: [resource.k8s.io], resources: [resourceclaims], verbs: [get]}
{{- end }}
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- toYaml $of_cluster | nindent 2 }}
subjects:
- {kind: ServiceAccount, name: {{ $account }}, namespace: {{ $metadata.namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $metadata.name }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- toYaml $metadata | nindent 2 }}
rules:
# The DaemonSet owns the NodeFeature objects, so that they go with it.
- apiGroups: [apps]
  resources: [daemonsets]
  resourceNames: [{{ include "ndp.fullname" . }}, {{ include "ndp.fullname" . }}-labels]
  verbs: [get]
# With OwnerReferencesPermissionEnforcement, a change of the owners needs `delete`.
- {apiGroups: [nfd.k8s-sigs.io], resources: [nodefeatures], verbs: [get, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- toYaml $metadata | nindent 2 }}
subjects:
- {kind: ServiceAccount, name: {{ $account }}, namespace: {{ $metadata.namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $metadata.name }}}
{{- if eq (include "ndp.findsGpus" .) "true" }}
{{- $finder := include "ndp.metadata" (list . "-gpu-finder") | fromYaml }}
---
# `ndp-kube find-gpus` runs on all nodes, so it has an account with fewer rights.
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- toYaml $finder | nindent 2 }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- omit $finder "namespace" | toYaml | nindent 2 }}
rules:
- {apiGroups: [""], resources: [nodes], verbs: [list, watch, patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- omit $finder "namespace" | toYaml | nindent 2 }}
subjects:
- {kind: ServiceAccount, name: {{ $finder.name }}, namespace: {{ $finder.namespace }}}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $finder.name }}}
{{- end }}
{{- end }}
