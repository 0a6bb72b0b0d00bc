# DGX H100: two sockets, eight GPUs, every link to an NVSwitch.
description: 8 x H100 80GB, NVSwitch, 2 NUMA nodes
driver: 570.86.15
cuda: "12.8"
fabric: { clique: 0 }
links: { nvswitch: 18 }
gpus:
- name: NVIDIA H100 80GB HBM3
  memoryMiB: 81559
  computeCapability: "9.0"
  architecture: 9
  pciId: 0x233010DE
  subsystemId: 0x16C110DE
  mig: h100
  migIdleMiB: 8
  shutdownTemperature: 92
  pci: ["1B:00", "43:00", "52:00", "61:00", "9D:00", "C3:00", "D1:00", "DF:00"]
  numa: [0, 0, 0, 0, 1, 1, 1, 1]
