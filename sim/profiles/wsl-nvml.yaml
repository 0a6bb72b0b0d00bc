# WSL with the NVML of newer drivers. A GPU has no minor number and no device node of its own, and
# the desktop of Windows takes some of its memory.
description: WSL with NVML, 1 x GeForce RTX 2080 SUPER
platform: wsl
driver: 570.86.15
cuda: "12.8"
gpus:
- name: NVIDIA GeForce RTX 2080 SUPER
  memoryMiB: 8192
  memoryUsedMiB: 702
  displayActive: 1
  computeCapability: "7.5"
  architecture: 6
  brand: 5
  pciId: 0x1E8110DE
  rowRemapping: false
  pci: ["01:00"]
