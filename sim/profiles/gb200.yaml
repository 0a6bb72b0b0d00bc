# A GB200 compute tray: two Grace CPUs and four GPUs, all in one clique of a rack's fabric. The CPUs'
# page tables translate the addresses of the GPUs (addressing mode 2).
description: 4 x GB200, NVLink fabric clique, 2 NUMA nodes
driver: 570.86.15
cuda: "12.8"
fabric: { clique: 32766 }
imexChannels: 1
links: { nvswitch: 18 }
gpus:
- name: NVIDIA GB200
  memoryMiB: 189471
  computeCapability: "10.0"
  architecture: 10
  pciId: 0x294110DE
  subsystemId: 0x204610DE
  mig: gb200
  addressingMode: 2
  shutdownTemperature: 92
  pci: ["0008:01:00", "0009:01:00", "0018:01:00", "0019:01:00"]
  numa: [0, 0, 1, 1]
