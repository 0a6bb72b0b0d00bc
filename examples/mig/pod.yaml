apiVersion: v1
kind: Pod
metadata: {name: small}
spec:
  terminationGracePeriodSeconds: 1
  tolerations: [{key: nvidia.com/gpu, operator: Exists}]
  containers:
  - name: main
    image: docker.io/library/ubuntu:24.04
    command: [sleep, "3600"]
    resources: {limits: {nvidia.com/mig-1g.10gb: 1}}
