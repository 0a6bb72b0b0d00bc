apiVersion: v1
kind: Pod
metadata: {name: mps-client}
spec:
  terminationGracePeriodSeconds: 1
  tolerations: [{key: nvidia.com/gpu, operator: Exists}]
  containers:
  - name: main
    image: docker.io/library/ubuntu:24.04
    command: [sleep, "3600"]
    resources: {limits: {nvidia.com/gpu: 1}}
