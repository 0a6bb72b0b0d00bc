"""Machines of which public bug reports tell a few facts, and what ndp says of each."""

import pathlib

import pytest

from support.sim import rebuilt
from support.sim.dumps import BROKEN as BROKEN_DUMPS
from support.sim.node import eventually
from support.sim.pci import put_on_bus


def cards(count, name, memory, capability, architecture, first=0, **more):
    return [
        {
            "name": name,
            "memoryMiB": memory,
            "computeCapability": capability,
            "architecture": architecture,
            "pciId": 0x220010DE,
            "pci": [f"{0x10 + first + i:x}:00" for i in range(count)],
        }
        | more
    ]


def geforce(count, **more):
    return cards(count, "NVIDIA GeForce RTX 3090", 24576, "8.6", 7, brand=5, **more)


def failing(error, functions, gpu=None):
    return [
        f"function --function nvmlDeviceGet{name} {error}" + ("" if gpu is None else f" --gpu {gpu}")
        for name in functions.split()
    ]


def on_all(count, reason):
    return {(gpu, reason) for gpu in range(count)}


VALUES = "Name Temperature TemperatureThreshold PowerUsage UtilizationRates TotalEccErrors MigMode"
AFTER_390 = """RemappedRows MemoryInfo_v2 GpuFabricInfo GpuFabricInfoV CurrentClocksEventReasons MigMode Architecture
    UnrepairableMemoryFlag_v1 SramEccErrorStatus GridLicensableFeatures_v4 AddressingMode NvLinkRemoteDeviceType"""

# The machine: a built-in profile with options, or the parts of a profile. Then commands of ndp-sim.
HEALTHY = {
    "A100 without a bridge": ({"gpus": cards(1, "NVIDIA A100 80GB PCIe", 81920, "8.0", 7), "links": {"ports": 12}}, []),
    "H100 NVL with 12 of 18 links": (
        {"gpus": cards(2, "NVIDIA H100 NVL", 95830, "9.0", 9), "links": {"pairs": [[0, 1, 12]], "ports": 18}},
        [],
    ),
    "three A6000 and one bridge": (
        {"gpus": cards(3, "NVIDIA RTX A6000", 49140, "8.6", 7), "links": {"pairs": [[0, 1, 4]], "ports": 4}},
        [],
    ),
    "four RTX 3090 and one bridge": ({"gpus": geforce(4), "links": {"pairs": [[0, 3, 4]], "ports": 4}}, []),
    # Its memory is a NUMA node, so the kernel may keep files in it.
    "GH200": (
        {"gpus": cards(1, "NVIDIA GH200 480GB", 97871, "9.0", 9, addressingMode=2), "links": {"ports": 18}},
        ["set --memory-used 20000"],
    ),
    "GH200 with a driver before 580": (
        {"gpus": cards(1, "NVIDIA GH200 480GB", 97871, "9.0", 9), "links": {"ports": 18}},
        ["set --memory-used 20000", *failing("--missing", "AddressingMode")],
    ),
    # DCGM's diagnostic accepts these reasons for a slowdown on these models.
    "V100S under load": (
        {"gpus": cards(1, "Tesla V100S-PCIE-32GB", 32510, "7.0", 5, pciId=0x1DF610DE)},
        ["set --load 100 --clock-reasons 32"],
    ),
    "Quadro RTX 6000 under load": (
        {"gpus": cards(1, "Quadro RTX 6000", 24576, "7.5", 6, pciId=0x1E3010DE)},
        ["set --load 100 --clock-reasons 104"],
    ),
    "T4 at its default clock": (
        "pcie-t4",
        ["set --load 100 --sm-clock 585 --max-sm-clock 1590 --clock-reasons 2"],
    ),
    "H100 with a BMC's limit": ("dgx-h100", ["set --power-limit 700 --max-power-limit 700 --bmc-power-limit 500"]),
    "GB10 without memory of its own": ({"gpus": cards(1, "NVIDIA GB10", 0, "12.1", 10)}, []),
    "GB200 with all flags false": ("gb200", ["set --fabric-health 170"]),
    "guest with one H100 and no fabric": ({"gpus": cards(1, "NVIDIA H100 80GB HBM3", 81559, "9.0", 9)}, []),
    "HGX H100 with one GPU in MIG mode": (
        "dgx-h100",
        ["mig --gpu 7 --mode on --profiles 7g.80gb", *failing("--error not-supported", "NvLinkState", 7)],
    ),
    "slots with 4 and 16 lanes": (
        {"gpus": geforce(1, portLanes=4) + geforce(1, first=1, portLanes=16)},
        ["set --gpu 0 --pcie-lanes 4"],
    ),
    "these slots in a guest": ({"gpus": geforce(2, portLanes=32)}, ["set --gpu 0 --pcie-lanes 4"]),
    "K80 with driver 390": (
        {"gpus": cards(2, "Tesla K80", 11441, "3.7", 2, rowRemapping=False), "driver": "390.77"},
        failing("--missing", AFTER_390),
    ),
    "WSL": ("wsl", []),
    "Jetson Orin": ("jetson", []),
    "WSL with NVML": ("wsl-nvml", ["set --memory-used 2152 --display 0"]),
    "desktop whose screen is off": ("desktop", ["set --memory-used 1128 --display 0"]),
    "workstation laptop with the heat bit": (
        {"gpus": cards(1, "NVIDIA RTX A2000 Laptop GPU", 4096, "8.6", 7, brand=13)},
        ["set --temperature 38 --clock-reasons 32"],
    ),
}
# The guest cannot see that the slot is narrow.
FALSE_ALARMS = {"these slots in a guest": {(0, "PcieLinkNarrow")}}

# Then the conditions. An empty set is a fault that ndp misses; docs/reference/health.md names them.
BROKEN = {
    "one A40 shows ERR!": (
        {"gpus": cards(8, "NVIDIA A40", 46068, "8.6", 7), "driver": "535.161.08"},
        failing("--error unknown", VALUES, 4),
        {(4, "DriverError"), (4, "MigModeUnreadable")},
    ),
    "laptop requires a reset": (
        {"gpus": cards(1, "NVIDIA RTX A5000 Laptop GPU", 16384, "8.6", 7), "driver": "575.57.08"},
        failing("--error reset-required", "Temperature PowerUsage TotalEccErrors"),
        {(0, "GpuLost")},
    ),
    "V100 with 4 of 6 links": ("dgx1-v100", ["set --gpu 2 --nvlinks-down 2"], set()),
    "HGX A100 without fabric manager": ("dgx-a100-80", ["set --nvlinks-down 12"], on_all(8, "NoNvLinks")),
    "GB200 without any fabric state": ("gb200", ["set --fabric not-supported"], set()),
    "one B200 without links": ("dgx-b200", ["set --gpu 5 --nvlinks-down 18"], {(5, "NvLinkDown")}),
    "fabric lacks resources": ("gb200", ["set --fabric-status 23"], on_all(4, "NotInFabric")),
    "fabric stays in progress": ("dgx-h100", ["set --fabric in-progress"], on_all(8, "NotInFabric")),
    "hot RTX PRO 6000": (
        "rtx-pro-6000 --gpus 1",
        ["set --load 100 --temperature 92 --clock-reasons 36"],
        {(0, "ThermalSlowdown")},
    ),
    "V100S with an ECC error": (
        {"gpus": cards(1, "Tesla V100S-PCIE-32GB", 32510, "7.0", 5, rowRemapping=False), "driver": "450.80.02"},
        ["set --ecc-uncorrected 1"],
        {(0, "UncorrectableEcc")},
    ),
    "row remapping has failed": ("dgx-a100 --gpus 2", ["set --gpu 1 --remap-failure 1"], {(1, "RowRemapFailed")}),
    "Gen2 under load": ("rtx-pro-6000", ["set --load 100", "set --gpu 1 --pcie-generation 2"], {(1, "PcieLinkSlow")}),
    "B200 needs a reboot": ("dgx-b200", ["set --recovery-action 2"], on_all(8, "RecoveryAction")),
    "one GPU has failed to start": ("dgx-h100", ["gpu --gpu 7 --remove"], {(None, "GpuMissing")}),
}


def run(node, machine, commands):
    if isinstance(machine, str):
        node.up(*machine.split())
    else:
        rebuilt.up(node, **machine)
    bus = node.root / "sys/bus/pci/devices"
    before = list(bus.glob("*"))
    for command in commands:
        node.sim(command)
    for device in before:
        if not device.exists():  # a GPU that the driver cannot start stays on the bus
            put_on_bus(node, device.name)
    return rebuilt.start(node), sum(gpu["index"] >= 0 for gpu in node.gpus())


@pytest.mark.parametrize("name", HEALTHY)
def test_healthy_machines_keep_all_gpus(node, name):
    plugin, gpus = run(node, *HEALTHY[name])
    rebuilt.settle(node, plugin, FALSE_ALARMS.get(name, set()), gpus)
    listed = eventually(node.resources, "the kubelet has a list")
    assert all(device["health"] == "Healthy" for resource in listed.values() for device in resource["devices"])


@pytest.mark.parametrize("name", BROKEN)
def test_broken_machines_have_their_condition(node, name):
    machine, commands, wanted = BROKEN[name]
    plugin, gpus = run(node, machine, commands)
    rebuilt.settle(node, plugin, wanted, gpus)
    assert all(each.get("nextStep") for each in plugin.conditions())


def test_the_docs_have_the_number_of_faults_found():
    wanted = [*BROKEN_DUMPS.values(), *(row[2] for row in BROKEN.values())]
    docs = (pathlib.Path(__file__).parents[2] / "docs/reference/health.md").read_text()
    assert f"{sum(map(bool, wanted))} of {len(wanted)} broken" in docs
