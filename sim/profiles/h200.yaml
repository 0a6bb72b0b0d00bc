# The machine of tests/recordings/h200-580.178.04.jsonl: one GPU of an HGX board, passed through to
# a virtual machine. tests/integration/test_h200_profile.py compares the two.
description: 1 x H200 141GB in a virtual machine, driver in /usr/local/nvidia
driver: 580.178.04
cuda: "13.0"
driverLayout: usr-local
links: { disabled: true }
gpus:
- name: NVIDIA H200
  memoryMiB: 143771
  reservedKiB: 629824
  computeCapability: "9.0"
  architecture: 9
  cores: 16896
  pciId: 0x233510DE
  subsystemId: 0x18BF10DE
  passedThrough: 1
  mig: h200
  migIdleMiB: 8
  eventTypes: 0xFF9F
  shutdownTemperature: 95
  memoryTemperature: 37
  energyMillijoules: 3692074
  minPowerWatts: 200
  maxPowerWatts: 700
  idleClockMHz: 345
  maxClockMHz: 1980
  memoryClockMHz: 3201
  loadSampleMicroseconds: 200000
  pci: ["00:06"]
# Calls that are slow only once in a session, such as the first lookup of a handle, are omitted.
callMicroseconds:
  nvmlInit_v2: 11000
  nvmlInitWithFlags: 11000
  nvmlDeviceRegisterEvents: 6700
  nvmlDeviceGetTotalEnergyConsumption: 4400
  nvmlDeviceGetMaxClockInfo: 3000
  nvmlDeviceGetUtilizationRates: 2000
  nvmlDeviceGetPowerUsage: 2000
  nvmlDeviceGetRetiredPagesPendingStatus: 500
  nvmlDeviceGetTemperatureThreshold: 450
  nvmlDeviceGetPcieReplayCounter: 450
  nvmlDeviceGetUnrepairableMemoryFlag_v1: 400
  nvmlDeviceGetCurrentClocksEventReasons: 400
  nvmlDeviceGetClockInfo: 400
  nvmlDeviceGetBrand: 400
