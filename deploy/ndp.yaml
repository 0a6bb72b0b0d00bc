# ndp without Helm, for Kubernetes 1.25 or later: kubectl apply -f deploy/ndp.yaml
# `make chart` writes this file from deploy/chart. See docs/install.md.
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
