deviceListStrategy: cdi-mounts
config:
  map:
    default: |
      version: v1
      sharing:
        timeSlicing:
          resources:
          - name: nvidia.com/gpu
            replicas: 4
            memoryLimit: 3Gi  # of each share
