# The plugin gets no capabilities, and does not mount the host's root filesystem. It gives up resets,
# MIG layouts, the kernel log and more: docs/reference/security.md#run-the-plugin-without-privileges.
deviceListStrategy: envvar
# runtimeClassName: nvidia  # unless NVIDIA's runtime is the default on your nodes
podSecurityContext:
  seccompProfile: {type: RuntimeDefault}
resources:
  requests: {cpu: 10m, memory: 64Mi}
  limits: {memory: 128Mi}
