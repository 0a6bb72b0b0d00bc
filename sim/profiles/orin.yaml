# From JetPack 6 on, an Orin has NVML. It tells no PCI address, memory or sensors, and its UUID does
# not begin with "GPU-".
description: Jetson Orin with JetPack 6, whose NVML tells little
platform: tegra
driver: "540.4.0"
cuda: "12.6"
gpus:
- name: Orin (nvgpu)
  memoryMiB: 0
  computeCapability: "8.7"
  architecture: 7
