config:
  map:
    default: |
      version: v1
      sharing:
        timeSlicing:
          failRequestsGreaterThanOne: true  # a second share would give no more GPU time
          resources:
          - name: nvidia.com/gpu
            replicas: 4
