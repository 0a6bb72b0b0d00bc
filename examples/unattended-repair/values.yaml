# Pods leave a broken GPU, and ndp resets it. If that cannot help, the node asks for a repair.
# Read docs/evict.md first: both evictions ignore disruption budgets.
agent:
  evict: true          # pods of the device plugin API
  pauseMonitors: true  # some monitors need an affinity for it: docs/monitors.md
  repairCondition: AcceleratedHardwareReady  # for Karpenter and others: docs/replace.md
dra:
  evict: true          # pods with claims; this does not turn DRA on
config:
  map:
    default: |
      version: v1
      health:
        recovery:
          autoReset: true
        degraded:
          # Too many SRAM errors. They also set the repair condition to False.
          sram: block
          # A second fault in 30 days. It blocks at most one GPU of a node, and never the only one.
          repeatedFaults: block
          # For training, where one bad link slows the whole job down:
          # nvlink: block
          # noNvlinks: block
          # nvswitch: block
          # fabric: block
          # noFabric: block
          # pcieWidth: block
