# Without health.recovery.autoReset in the configuration file, one XID that a reset would cure
# has the whole node replaced, with the pods of its other GPUs.
agent:
  nodeCondition: true
  repairCondition: AcceleratedHardwareReady
  repairGpus: 1  # how many GPUs must be broken
