# A PCIe server with the only kind of GPU whose MIG profiles have every attribute (+gfx, +me.all, -me).
description: 4 x RTX PRO 6000 Blackwell, PCIe only, MIG with +gfx, +me.all and -me
driver: 575.57.08
cuda: "12.9"
switchGroups: [0, 0, 1, 1]
gpus:
- name: NVIDIA RTX PRO 6000 Blackwell Server Edition
  memoryMiB: 97887
  computeCapability: "12.0"
  architecture: 10
  pciId: 0x2BB510DE
  subsystemId: 0x204E10DE
  mig: rtx-pro-6000
  migIdleMiB: 64
  shutdownTemperature: 95
  pci: ["3B:00", "3C:00", "AF:00", "B0:00"]
  numa: [0, 0, 1, 1]
