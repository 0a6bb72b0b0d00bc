{{- include "ndp.prepare" . }}
{{- if and .Values.agent.enabled (eq (include "ndp.hasPolicies" .) "true") }}
# A role cannot say "only your own node" or "only these labels". These policies do.
{{ include "ndp.policyHead" (list . "-agent" "-service-account" "" "nodes, nodes/status") }}
  {{- include "ndp.nodePolicy" . }}
  {{- /* A pause can always be ended, also after agent.pauseMonitors was turned off. '-' is not a valid value of a label. */}}
  {{- $change := "string(oldObject.metadata.?labels[?k].orValue('-')) + '>' + string(object.metadata.?labels[?k].orValue('-'))" }}
  {{- $pauses := .Values.agent.pauseMonitors }}
  {{- /* The agent lists its labels. It may remove those of other values or of a later version, but not list new ones. */}}
  {{- $listed := "%s.metadata.?annotations[?'nvidia.com/ndp.labels'].orValue('').split(',')" }}
  - expression: >-
      {{ printf $listed "object" }}.all(n, n == '' ||
      n in {{ printf $listed "oldObject" }} ||
      n.matches('{{ include "ndp.ownLabels" . }}'))
    message: ndp can list only its own labels
  - expression: >-
      variables.changedLabels.all(k, k.matches('{{ include "ndp.ownLabels" . }}') ||
      k.startsWith('nvidia.com/') && !(k in object.metadata.?labels.orValue({})) &&
      k in {{ printf $listed "oldObject" }} ||
      k.matches('^{{ include "ndp.monitorLabels" . }}$') &&
      {{ $change }} in
      ['paused-for-ndp>true'{{ if $pauses }}, 'true>paused-for-ndp'{{ end }}] ||
      k == 'nvidia.com/ndp.pause-monitors' &&
      {{ $change }} in
      ['paused-for-ndp>-'{{ if $pauses }}, '->paused-for-ndp'{{ end }}] ||
      k == 'nvidia.com/gpu.present' && !(k in oldObject.metadata.?labels.orValue({})) && object.metadata.labels[k] == 'true')
    message: ndp can change only its own labels
  # With the value of another node, that node's new pod would wait for this node's pod.
  - expression: >-
      !('nvidia.com/ndp.full' in variables.changedLabels) ||
      object.metadata.?labels[?'nvidia.com/ndp.full'].orValue(dyn(object).metadata.uid) == dyn(object).metadata.uid
    message: ndp can set nvidia.com/ndp.full only to the UID of its node
  - expression: variables.changedAnnotations.all(k, k in ['nvidia.com/ndp.labels', 'nvidia.com/ndp.writer'])
    message: ndp can change only its own annotations
  {{- $repair := .Values.agent.repairCondition }}
  {{- $others := print "c.type != 'GPUHealthy'" (empty $repair | ternary "" (printf " && c.type != '%s'" $repair)) }}
  - expression: >-
      variables.changedStatus.all(k, k == 'conditions'{{ if .Ndp.dra }} || k in ['capacity', 'allocatable']{{ end }}) &&
      object.status.?conditions.orValue([]).filter(c, {{ $others }}) ==
      oldObject.status.?conditions.orValue([]).filter(c, {{ $others }})
    message: ndp can change only the condition GPUHealthy{{ with $repair }} and {{ . }}{{ end }} in the status of a node
  {{- if .Ndp.dra }}
  {{- range list "capacity" "allocatable" }}
  - expression: >-
      ({{ include "ndp.changedKeys" (print "?status.?" .) }}).all(k, k.startsWith('nvidia.com/') &&
      !(k in dyn(oldObject).?status.?{{ . }}.orValue({})) && dyn(object).status.{{ . }}[k] == '0')
    message: ndp can only add its resource names to a node's {{ . }}, with the amount 0
  {{- end }}
  {{- end }}
---
{{ include "ndp.policyHead" (list . "-agent-features" "-service-account" "nfd.k8s-sigs.io" "nodefeatures") }}
  validations:
  - expression: request.operation != 'DELETE'
    message: ndp cannot delete a NodeFeature
  - expression: >-
      object.metadata.name == 'nvidia-features-for-' + variables.node &&
      object.metadata.labels == {'nfd.node.kubernetes.io/node-name': variables.node}
    message: ndp can describe only the node on which it runs
  # Rules of Node Feature Discovery make other labels and taints of features.
  - expression: >-
      object.spec.?labels.orValue({}).all(k, k.matches('{{ include "ndp.ownLabels" . }}')) &&
      object.spec.?features.orValue({}).all(kind, size(object.spec.features[kind]) == 0)
    message: ndp can publish only its own labels
  - expression: >-
      object.metadata.?finalizers.orValue([]).all(f, oldObject != null && f in oldObject.metadata.?finalizers.orValue([]))
    message: ndp cannot add finalizers
---
{{ include "ndp.policyHead" (list . "-agent-events" "-service-account" "" "events") }}
  - name: about
    expression: object.involvedObject
  validations:
  - expression: >-
      [object, oldObject].all(e, e == null ||
      e.source.component == 'ndp' && e.source.host == variables.node &&
      e.?reportingComponent.orValue('') == '' && e.?reportingInstance.orValue('') == '')
    message: ndp can write only its own events, from the node on which it runs
  # A policy cannot look up on which node a pod runs.
  - expression: >-
      variables.about.kind == 'Node' && variables.about.name == variables.node && variables.about.uid == variables.node ||
      variables.about.kind == 'Pod' && variables.about.uid.matches('^[0-9a-f-]{32,36}$')
    message: ndp can write events only about pods and the node on which it runs
  # Otherwise it could take the name that another node needs.
  - expression: >-
      object.metadata.name == variables.about.uid + '.' + object.reason.lowerAscii() && !object.reason.contains('.')
    message: an event of ndp must be named after its object and reason
  - expression: "!has(object.metadata.finalizers)"
    message: ndp cannot add finalizers
{{- if .Values.agent.evict }}
---
{{ include "ndp.policyHead" (list . "-agent-pods" "-service-account" "" "pods, pods/status") }}
  # The agent knows this policy by the first three words of its messages.
  validations:
  - expression: variables.node != '' && oldObject.spec.?nodeName.orValue('') == variables.node
    message: ndp evicts only pods of the node on which it runs
  - expression: >-
      (dyn(oldObject).spec.containers + dyn(oldObject).spec.?initContainers.orValue([])).exists(c,
      c.?resources.?limits.orValue({}).exists(k, k.startsWith('nvidia.com/') && c.resources.limits[k] != '0'))
    message: ndp evicts only pods with a GPU in their limits; claims are a case for dra.evict
  - expression: >-
      oldObject.metadata.?ownerReferences.orValue([]).exists(o, o.?controller.orValue(false) && o.kind != 'Node')
    message: ndp evicts only pods that a controller replaces
  # The API server fills in the pod's own period before it asks, or 0 if the pod has ended.
  - expression: >-
      request.operation != 'DELETE' || oldObject.status.phase in ['Failed', 'Succeeded'] ||
      dyn(request).options.?gracePeriodSeconds.orValue(oldObject.spec.terminationGracePeriodSeconds) ==
      oldObject.spec.terminationGracePeriodSeconds
    message: ndp evicts only with the pod's own grace period
  # A change of pods/status can change labels and finalizers too.
  - expression: >-
      object == null || [[dyn(object), dyn(oldObject)], [dyn(oldObject), dyn(object)]].all(p,
      p[0].metadata.all(k, k == 'managedFields' || k in p[1].metadata && p[0].metadata[k] == p[1].metadata[k]) &&
      p[0].status.all(k, k == 'conditions' || k in p[1].status && p[0].status[k] == p[1].status[k]) &&
      p[0].status.?conditions.orValue([]).all(c, c.type == 'DisruptionTarget' || c in p[1].status.?conditions.orValue([])))
    message: ndp evicts only with the condition DisruptionTarget, and changes nothing else in a pod
{{- end }}
{{- if .Ndp.dra }}
---
{{ include "ndp.policyHead" (list . "-agent-slices" "-service-account" "resource.k8s.io" "resourceslices") }}
  validations:
  - expression: >-
      variables.node != '' && [object, oldObject].all(s, s == null || s.spec.?nodeName.orValue('') == variables.node)
    message: ndp can publish devices only for the node on which it runs
  - expression: "[object, oldObject].all(s, s == null || s.spec.driver == 'gpu.nvidia.com')"
    message: ndp can publish devices only as the driver gpu.nvidia.com
  # Claims name a device by its pool, so a slice in another pool could hide or taint the GPUs of another node.
  - expression: object == null || object.spec.pool.name == variables.node
    message: the pool of a ResourceSlice of ndp must be named after its node
  # Otherwise it could take the name that another node needs.
  - expression: >-
      object == null || object.metadata.name.startsWith(variables.node) &&
      object.metadata.name.substring(size(variables.node)).matches('^-gpu[.]nvidia[.]com-[0-9]{2}$')
    message: a ResourceSlice of ndp must be named after its node
  - expression: >-
      object == null || object.metadata.?ownerReferences.orValue([]).all(o, o.kind == 'Node' && o.name == variables.node)
    message: only its node can own a ResourceSlice of ndp
  - expression: >-
      object == null ||
      object.metadata.?finalizers.orValue([]).all(f, oldObject != null && f in oldObject.metadata.?finalizers.orValue([]))
    message: ndp cannot add finalizers
{{- end }}
{{- if eq (include "ndp.findsGpus" .) "true" }}
---
{{ include "ndp.policyHead" (list . "-gpu-finder" "-gpu-finder" "" "nodes") }}
  {{- include "ndp.nodePolicy" . }}
  - expression: >-
      variables.changedAnnotations == [] && variables.changedLabels.all(k,
      k in ['nvidia.com/gpu.present', 'feature.node.kubernetes.io/pci-10de.present'] &&
      !(k in oldObject.metadata.?labels.orValue({})))
    message: ndp can add only its own labels
{{- end }}
{{- end }}
