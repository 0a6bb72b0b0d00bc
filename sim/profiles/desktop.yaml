# A PC whose only GPU also draws the screen. An idle GNOME desktop takes 214 MiB of such a card.
description: 1 x GeForce RTX 2080 SUPER that drives a desktop
driver: 595.71.05
cuda: "13.2"
gpus:
- name: NVIDIA GeForce RTX 2080 SUPER
  memoryMiB: 8192
  memoryUsedMiB: 214
  displayActive: 1
  computeCapability: "7.5"
  architecture: 6
  brand: 5
  pciId: 0x1E8110DE
  rowRemapping: false
  pci: ["01:00"]
