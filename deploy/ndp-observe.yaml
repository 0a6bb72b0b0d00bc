# Runs ndp's health checks beside another device plugin, on nodes with the label nvidia.com/ndp.observe=true.
# The pod has no host mount, token or privileges. Like dcgm-exporter, it keeps the GPUs open. See docs/observe.md.
# `make chart` writes deploy/ndp-observe.yaml from deploy/observe.yaml.in.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: ndp-observe
  labels: {app.kubernetes.io/name: ndp-observe, app.kubernetes.io/version: "0.15.0"}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: ndp-observe}
  updateStrategy:
    rollingUpdate: {maxUnavailable: 25%}
  template:
    metadata:
      labels: {app.kubernetes.io/name: ndp-observe}
    spec:
      nodeSelector: {nvidia.com/ndp.observe: "true"}
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
            - matchExpressions:
              - {key: nvidia.com/ndp.pause-monitors, operator: DoesNotExist}
      tolerations:
      - {operator: Exists, effect: NoSchedule}
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 65534
        runAsGroup: 65534
        seccompProfile: {type: RuntimeDefault}
      containers:
      - name: ndp-observe
        image: localhost/ndp:0.15.0
        command: [ndp, observe]
        env:
        # NVIDIA's container runtime reads these two, and adds the driver and the GPUs.
        - {name: NVIDIA_VISIBLE_DEVICES, value: all}
        - {name: NVIDIA_DRIVER_CAPABILITIES, value: utility}
        - {name: LISTEN_ADDRESS, value: ":9440"}
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        terminationMessagePolicy: FallbackToLogsOnError
        ports:
        - {name: http, containerPort: 9440}
        readinessProbe:
          httpGet: {path: /readyz, port: http}
          timeoutSeconds: 5
        resources:
          requests: {cpu: 10m, memory: 64Mi}
          # With room for `ndp selftest --observer-report`.
          limits: {memory: 256Mi}
        securityContext:
          allowPrivilegeEscalation: false
          # No readOnlyRootFilesystem: with it, NVIDIA's hooks fail under crun before 1.28.
          capabilities: {drop: [ALL]}
