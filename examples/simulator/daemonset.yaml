# Gives each node with the label ndp-simulator=true four simulated GPUs.
# `make push-simulator` writes this file with your image into build/simulator.yaml.
apiVersion: apps/v1
kind: DaemonSet
metadata: {name: ndp-simulator, namespace: kube-system}
spec:
  selector:
    matchLabels: {app: ndp-simulator}
  template:
    metadata:
      labels: {app: ndp-simulator}
    spec:
      nodeSelector: {ndp-simulator: "true"}
      tolerations: [{operator: Exists}]
      automountServiceAccountToken: false
      containers:
      - name: simulator
        image: localhost/ndp-simulator:0.15.0
        command: [ndp-sim-node, /host, /sim, --profile=dgx-h100, --gpus=4, --seed=$(NODE_NAME)]
        env:
        - {name: NODE_NAME, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
        - {name: NVIDIA_VISIBLE_DEVICES, value: void}
        # It makes device nodes and mounts.
        securityContext: {privileged: true}
        startupProbe:
          exec: {command: [test, -e, /tmp/ready]}
          periodSeconds: 2
          timeoutSeconds: 10
          failureThreshold: 60
        terminationMessagePolicy: FallbackToLogsOnError
        volumeMounts:
        - {name: host, mountPath: /host, readOnly: true, mountPropagation: HostToContainer}
        - {name: machine, mountPath: /sim, mountPropagation: Bidirectional}
      volumes:
      - name: host  # to look for a real driver
        hostPath: {path: /, type: Directory}
      - name: machine
        hostPath: {path: /var/lib/ndp-sim, type: DirectoryOrCreate}
