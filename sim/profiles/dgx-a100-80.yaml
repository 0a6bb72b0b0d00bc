# DGX A100 (80 GB): two GPUs on a PCIe switch, every link to an NVSwitch.
description: 8 x A100 80GB, NVSwitch, 2 NUMA nodes
driver: 570.86.15
cuda: "12.8"
links: { nvswitch: 12 }
switchGroups: [0, 0, 1, 1, 2, 2, 3, 3]
gpus:
- name: NVIDIA A100-SXM4-80GB
  memoryMiB: 81920
  computeCapability: "8.0"
  architecture: 7
  pciId: 0x20B210DE
  subsystemId: 0x146310DE
  mig: a100-80
  migIdleMiB: 36
  shutdownTemperature: 92
  pci: ["07:00", "0F:00", "47:00", "4E:00", "87:00", "90:00", "B7:00", "BD:00"]
  numa: [0, 0, 0, 0, 1, 1, 1, 1]
