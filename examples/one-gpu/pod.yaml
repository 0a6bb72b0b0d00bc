apiVersion: v1
kind: Pod
metadata: {name: gpu}
spec:
  restartPolicy: Never
  tolerations: [{key: nvidia.com/gpu, operator: Exists}]
  containers:
  - name: main
    image: docker.io/library/ubuntu:24.04
    command: [nvidia-smi, -L]
    resources: {limits: {nvidia.com/gpu: 1}}
