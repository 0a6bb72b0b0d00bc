# DGX H200: as DGX H100, with 141 GB a GPU. The GPUs have the figures of h200.yaml.
description: 8 x H200 141GB, NVSwitch, 2 NUMA nodes
driver: 570.86.15
cuda: "12.8"
fabric: { clique: 0 }
links: { nvswitch: 18 }
gpus:
- name: NVIDIA H200
  memoryMiB: 143771
  computeCapability: "9.0"
  architecture: 9
  pciId: 0x233510DE
  subsystemId: 0x18BE10DE
  mig: h200
  migIdleMiB: 8
  reservedKiB: 629824
  cores: 16896
  shutdownTemperature: 95
  memoryTemperature: 37
  energyMillijoules: 3692074
  minPowerWatts: 200
  maxPowerWatts: 700
  idleClockMHz: 345
  maxClockMHz: 1980
  memoryClockMHz: 3201
  loadSampleMicroseconds: 200000
  pci: ["1B:00", "43:00", "52:00", "61:00", "9D:00", "C3:00", "D1:00", "DF:00"]
  numa: [0, 0, 0, 0, 1, 1, 1, 1]
