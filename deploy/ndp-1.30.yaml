# ndp without Helm, for Kubernetes 1.30 or later: kubectl apply -f deploy/ndp-1.30.yaml
# `make chart` writes this file from deploy/chart. See docs/install.md.
# Do not use Kustomize's namePrefix or nameSuffix: they disable the admission policies in this file.
# The policies recognise the agent by the name of its service account, and a renamed agent could change every node.
---
# Its token is mounted only into the container `agent`. The privileged one does not use the API server.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: nvidia-device-plugin-service-account
  namespace: kube-system
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
automountServiceAccountToken: false
---
# What `ndp-kube agent` may do. agent-policies.yaml limits the changes to its own node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent
rules:
- {apiGroups: [""], resources: [nodes], verbs: [list, watch]}
- {apiGroups: [""], resources: [events], verbs: [get, create, patch]}
- {apiGroups: [""], resources: [nodes], verbs: [patch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent
subjects:
- {kind: ServiceAccount, name: nvidia-device-plugin-service-account, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: nvidia-device-plugin-agent}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent
  namespace: kube-system
rules:
# The DaemonSet owns the NodeFeature objects, so that they go with it.
- apiGroups: [apps]
  resources: [daemonsets]
  resourceNames: [nvidia-device-plugin, nvidia-device-plugin-labels]
  verbs: [get]
# With OwnerReferencesPermissionEnforcement, a change of the owners needs `delete`.
- {apiGroups: [nfd.k8s-sigs.io], resources: [nodefeatures], verbs: [get, create, update, delete]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent
  namespace: kube-system
subjects:
- {kind: ServiceAccount, name: nvidia-device-plugin-service-account, namespace: kube-system}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: nvidia-device-plugin-agent}
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: nvidia-device-plugin
  namespace: kube-system
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
spec:
  selector:
    matchLabels:
      app.kubernetes.io/instance: nvidia-device-plugin
      app.kubernetes.io/name: nvidia-device-plugin
  updateStrategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: nvidia-device-plugin
        app.kubernetes.io/name: nvidia-device-plugin
      annotations:
        kubectl.kubernetes.io/default-container: nvidia-device-plugin-ctr
    spec:
      serviceAccountName: nvidia-device-plugin-service-account
      automountServiceAccountToken: false
      enableServiceLinks: false
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - key: nvidia.com/gpu.present
                operator: In
                values:
                - "true"
            - matchExpressions:
              - key: feature.node.kubernetes.io/pci-10de.present
                operator: In
                values:
                - "true"
            - matchExpressions:
              - key: feature.node.kubernetes.io/pci-0300_10de.present
                operator: In
                values:
                - "true"
            - matchExpressions:
              - key: feature.node.kubernetes.io/pci-0302_10de.present
                operator: In
                values:
                - "true"
            - matchExpressions:
              - key: feature.node.kubernetes.io/cpu-model.vendor_id
                operator: In
                values:
                - NVIDIA
            - matchExpressions:
              - key: cloud.google.com/gke-accelerator
                operator: Exists
              - key: gke-no-default-nvidia-gpu-device-plugin
                operator: In
                values:
                - "true"
            - matchExpressions:
              - key: accelerator
                operator: In
                values:
                - nvidia
            - matchExpressions:
              - key: kubernetes.azure.com/accelerator
                operator: In
                values:
                - nvidia
            - matchExpressions:
              - key: karpenter.azure.com/sku-gpu-manufacturer
                operator: In
                values:
                - nvidia
            - matchExpressions:
              - key: karpenter.k8s.aws/instance-gpu-manufacturer
                operator: In
                values:
                - nvidia
            - matchExpressions:
              - key: k8s.amazonaws.com/accelerator
                operator: Exists
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
          - labelSelector:
              matchLabels:
                app.kubernetes.io/instance: nvidia-device-plugin
                app.kubernetes.io/name: nvidia-device-plugin
            topologyKey: nvidia.com/ndp.full
      priorityClassName: system-node-critical
      tolerations:
      - operator: Exists
      # The plugin stops at once, unless it is changing a GPU, or preparing a claim in an upgrade.
      terminationGracePeriodSeconds: 120
      initContainers:
      # NVIDIA's toolkit would create the device nodes, but the node may not have it.
      - name: device-nodes
        image: localhost/ndp:0.15.0
        imagePullPolicy: IfNotPresent
        command:
        - /bin/sh
        - -c
        - chroot /driver-root nvidia-modprobe -u -c=0; timeout 60 chroot /driver-root nvidia-smi -L; true
        env:
        - {name: PATH, value: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/opt/bin:/run/current-system/sw/bin"}
        - {name: NVIDIA_VISIBLE_DEVICES, value: void}
        securityContext:
          readOnlyRootFilesystem: true
          privileged: true
        volumeMounts:
        - {name: driver-root, mountPath: /driver-root, readOnly: true, mountPropagation: HostToContainer}
        - {name: host-dev, mountPath: /driver-root/dev}
      containers:
      - name: nvidia-device-plugin-ctr
        image: localhost/ndp:0.15.0
        imagePullPolicy: IfNotPresent
        env:
        - {name: AGENT_DIR, value: "/run/ndp"}
        - {name: DEVICE_LIST_STRATEGY, value: "auto"}
        - {name: LISTEN_ADDRESS, value: ":9440"}
        - {name: WAIT_FOR_DRIVER, value: "true"}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        ports:
        - {name: http, containerPort: 9440}
        livenessProbe:
          httpGet: {path: /livez, port: http}
          timeoutSeconds: 5
          periodSeconds: 20
          # Five minutes. A restart does not help a plugin that waits for a slow disk or processor.
          failureThreshold: 16
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          timeoutSeconds: 5
          periodSeconds: 5
        # `kubectl describe pod` then shows why the plugin ended.
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext:
          privileged: true
        volumeMounts:
        - {name: device-plugins, mountPath: /var/lib/kubelet/device-plugins}
        - {name: pod-resources, mountPath: /var/lib/kubelet/pod-resources, readOnly: true}
        - {name: driver-root, mountPath: /driver-root, readOnly: true, mountPropagation: HostToContainer}
        - {name: host-dev, mountPath: /driver-root/dev}
        - {name: cdi, mountPath: /var/run/cdi}
        - {name: agent, mountPath: /run/ndp}
      - name: agent
        image: localhost/ndp:0.15.0
        imagePullPolicy: IfNotPresent
        command: [ndp-kube, agent]
        env:
        - {name: AGENT_DIR, value: /run/ndp}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        # The image asks NVIDIA's runtime for all GPUs.
        - {name: NVIDIA_VISIBLE_DEVICES, value: void}
        - {name: NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: DAEMONSET_NAME, value: "nvidia-device-plugin"}
        - {name: LABEL_NODE, value: "true"}
        terminationMessagePolicy: FallbackToLogsOnError
        securityContext:
          runAsNonRoot: true
          runAsUser: 65534
          runAsGroup: 65534
          readOnlyRootFilesystem: true
          allowPrivilegeEscalation: false
          capabilities: {drop: [ALL]}
          seccompProfile: {type: RuntimeDefault}
        volumeMounts:
        - {name: agent, mountPath: /run/ndp}
        - {name: api-access, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
      - name: device-plugins
        hostPath: {path: /var/lib/kubelet/device-plugins, type: Directory}
      - name: pod-resources
        hostPath: {path: /var/lib/kubelet/pod-resources, type: DirectoryOrCreate}
      - name: driver-root
        hostPath: {path: /, type: Directory}
      - name: host-dev
        hostPath: {path: /dev, type: Directory}
      - name: cdi
        hostPath: {path: /var/run/cdi, type: DirectoryOrCreate}
      - name: agent
        # Not in memory: there, Linux does not let root follow links of another user.
        emptyDir: {sizeLimit: 10Mi}
      - name: api-access
        projected:
          sources:
          - serviceAccountToken: {path: token}
          - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
          - downwardAPI: {items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], resources: [nodes, nodes/status], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
  # The namespace is not compared, because Kustomize can move the service account without updating this expression.
  - name: account
    expression: request.userInfo.username.endsWith(':nvidia-device-plugin-service-account')
  variables:
  - name: node
    expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][0].orValue('')
  - name: changedMetadata
    expression: >-
      dyn(object).?metadata.orValue({}).filter(k, !(k in dyn(oldObject).?metadata.orValue({}))) +
      dyn(oldObject).?metadata.orValue({}).filter(k, !(k in dyn(object).?metadata.orValue({})) ||
      dyn(object).?metadata.orValue({})[k] != dyn(oldObject).?metadata.orValue({})[k])
  - name: changedLabels
    expression: >-
      dyn(object).metadata.?labels.orValue({}).filter(k, !(k in dyn(oldObject).metadata.?labels.orValue({}))) +
      dyn(oldObject).metadata.?labels.orValue({}).filter(k, !(k in dyn(object).metadata.?labels.orValue({})) ||
      dyn(object).metadata.?labels.orValue({})[k] != dyn(oldObject).metadata.?labels.orValue({})[k])
  - name: changedAnnotations
    expression: >-
      dyn(object).metadata.?annotations.orValue({}).filter(k, !(k in dyn(oldObject).metadata.?annotations.orValue({}))) +
      dyn(oldObject).metadata.?annotations.orValue({}).filter(k, !(k in dyn(object).metadata.?annotations.orValue({})) ||
      dyn(object).metadata.?annotations.orValue({})[k] != dyn(oldObject).metadata.?annotations.orValue({})[k])
  - name: changedStatus
    expression: >-
      dyn(object).?status.orValue({}).filter(k, !(k in dyn(oldObject).?status.orValue({}))) +
      dyn(oldObject).?status.orValue({}).filter(k, !(k in dyn(object).?status.orValue({})) ||
      dyn(object).?status.orValue({})[k] != dyn(oldObject).?status.orValue({})[k])
  validations:
  - expression: object.metadata.name == variables.node
    message: ndp can change only the node on which it runs
  - expression: object.metadata.?ownerReferences == oldObject.metadata.?ownerReferences
    message: ndp cannot change the owners of a node, which could have it deleted
  - expression: >-
      object.?spec == oldObject.?spec &&
      variables.changedMetadata.all(k, k in ['labels', 'annotations', 'managedFields'])
    message: ndp cannot change the spec or finalizers of a node
  - expression: >-
      object.metadata.?annotations[?'nvidia.com/ndp.labels'].orValue('').split(',').all(n, n == '' ||
      n in oldObject.metadata.?annotations[?'nvidia.com/ndp.labels'].orValue('').split(',') ||
      n.matches('^nvidia[.]com/(gfd[.]timestamp|ndp[.]full|gpu[.](machine|mode|clique)|mig[.](capable|strategy)|mps[.]capable|vgpu[.](present|host-driver-(version|branch))|cuda[.](driver|runtime)(-version)?[.](full|major|minor|revision|rev)|(gpu|gpu-.+|mig-.*)[.](product|count|replicas|sharing-strategy|memory|family|compute[.](major|minor))|(gpu|mig-.*)[.](multiprocessors|slices[.][gc]i|engines[.](copy|decoder|encoder|jpeg|ofa)))$'))
    message: ndp can list only its own labels
  - expression: >-
      variables.changedLabels.all(k, k.matches('^nvidia[.]com/(gfd[.]timestamp|ndp[.]full|gpu[.](machine|mode|clique)|mig[.](capable|strategy)|mps[.]capable|vgpu[.](present|host-driver-(version|branch))|cuda[.](driver|runtime)(-version)?[.](full|major|minor|revision|rev)|(gpu|gpu-.+|mig-.*)[.](product|count|replicas|sharing-strategy|memory|family|compute[.](major|minor))|(gpu|mig-.*)[.](multiprocessors|slices[.][gc]i|engines[.](copy|decoder|encoder|jpeg|ofa)))$') ||
      k.startsWith('nvidia.com/') && !(k in object.metadata.?labels.orValue({})) &&
      k in oldObject.metadata.?annotations[?'nvidia.com/ndp.labels'].orValue('').split(',') ||
      k.matches('^nvidia[.]com/gpu[.]deploy[.]dcgm(-exporter)?(-dra)?$') &&
      string(oldObject.metadata.?labels[?k].orValue('-')) + '>' + string(object.metadata.?labels[?k].orValue('-')) in
      ['paused-for-ndp>true'] ||
      k == 'nvidia.com/ndp.pause-monitors' &&
      string(oldObject.metadata.?labels[?k].orValue('-')) + '>' + string(object.metadata.?labels[?k].orValue('-')) in
      ['paused-for-ndp>-'] ||
      k == 'nvidia.com/gpu.present' && !(k in oldObject.metadata.?labels.orValue({})) && object.metadata.labels[k] == 'true')
    message: ndp can change only its own labels
  # With the value of another node, that node's new pod would wait for this node's pod.
  - expression: >-
      !('nvidia.com/ndp.full' in variables.changedLabels) ||
      object.metadata.?labels[?'nvidia.com/ndp.full'].orValue(dyn(object).metadata.uid) == dyn(object).metadata.uid
    message: ndp can set nvidia.com/ndp.full only to the UID of its node
  - expression: variables.changedAnnotations.all(k, k in ['nvidia.com/ndp.labels', 'nvidia.com/ndp.writer'])
    message: ndp can change only its own annotations
  - expression: >-
      variables.changedStatus.all(k, k == 'conditions') &&
      object.status.?conditions.orValue([]).filter(c, c.type != 'GPUHealthy') ==
      oldObject.status.?conditions.orValue([]).filter(c, c.type != 'GPUHealthy')
    message: ndp can change only the condition GPUHealthy in the status of a node
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent-features
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: ["nfd.k8s-sigs.io"], apiVersions: ["*"], resources: [nodefeatures], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
  # The namespace is not compared, because Kustomize can move the service account without updating this expression.
  - name: account
    expression: request.userInfo.username.endsWith(':nvidia-device-plugin-service-account')
  variables:
  - name: node
    expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][0].orValue('')
  validations:
  - expression: request.operation != 'DELETE'
    message: ndp cannot delete a NodeFeature
  - expression: >-
      object.metadata.name == 'nvidia-features-for-' + variables.node &&
      object.metadata.labels == {'nfd.node.kubernetes.io/node-name': variables.node}
    message: ndp can describe only the node on which it runs
  # Rules of Node Feature Discovery make other labels and taints of features.
  - expression: >-
      object.spec.?labels.orValue({}).all(k, k.matches('^nvidia[.]com/(gfd[.]timestamp|ndp[.]full|gpu[.](machine|mode|clique)|mig[.](capable|strategy)|mps[.]capable|vgpu[.](present|host-driver-(version|branch))|cuda[.](driver|runtime)(-version)?[.](full|major|minor|revision|rev)|(gpu|gpu-.+|mig-.*)[.](product|count|replicas|sharing-strategy|memory|family|compute[.](major|minor))|(gpu|mig-.*)[.](multiprocessors|slices[.][gc]i|engines[.](copy|decoder|encoder|jpeg|ofa)))$')) &&
      object.spec.?features.orValue({}).all(kind, size(object.spec.features[kind]) == 0)
    message: ndp can publish only its own labels
  - expression: >-
      object.metadata.?finalizers.orValue([]).all(f, oldObject != null && f in oldObject.metadata.?finalizers.orValue([]))
    message: ndp cannot add finalizers
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent-events
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
    - {apiGroups: [""], apiVersions: ["*"], resources: [events], operations: [CREATE, UPDATE, DELETE]}
  matchConditions:
  # The namespace is not compared, because Kustomize can move the service account without updating this expression.
  - name: account
    expression: request.userInfo.username.endsWith(':nvidia-device-plugin-service-account')
  variables:
  - name: node
    expression: request.userInfo.?extra[?'authentication.kubernetes.io/node-name'][0].orValue('')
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
---
# A role cannot say "only your own node" or "only these labels". These policies do.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent
spec:
  policyName: nvidia-device-plugin-agent
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent-features
spec:
  policyName: nvidia-device-plugin-agent-features
  validationActions: [Deny]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  labels:
    app.kubernetes.io/instance: nvidia-device-plugin
    app.kubernetes.io/name: nvidia-device-plugin
    app.kubernetes.io/version: 0.15.0
  name: nvidia-device-plugin-agent-events
spec:
  policyName: nvidia-device-plugin-agent-events
  validationActions: [Deny]
