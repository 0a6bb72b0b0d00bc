apiVersion: resource.k8s.io/v1
kind: ResourceClaimTemplate
metadata: {name: ten-gib}
spec:
  spec:
    devices:
      requests:
      - name: gpu
        exactly:
          deviceClassName: gpu-memory.ndp.nvidia.com
          capacity: {requests: {memory: 10Gi}}
---
apiVersion: v1
kind: Pod
metadata: {name: notebook}
spec:
  terminationGracePeriodSeconds: 1
  tolerations: [{key: nvidia.com/gpu, operator: Exists}]
  resourceClaims:
  - {name: gpu, resourceClaimTemplateName: ten-gib}
  containers:
  - name: main
    image: docker.io/library/ubuntu:24.04
    command: [sleep, "3600"]
    resources: {claims: [{name: gpu}]}
