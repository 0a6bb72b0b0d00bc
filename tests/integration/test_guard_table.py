"""For each reason that can block devices: can an edit of the configuration file cause it, and what catches that?"""

import dataclasses
import enum
import json
import re
from collections.abc import Callable

import pytest

from support import ROOT
from support.sim.mig_layouts import config as layout
from support.sim.node import GPU, Node, eventually, quick
from support.sim.node_kinds import KINDS, NEW, TOOLKIT_CONFIG, WITH_RUNTIME

Step = str | Callable[[Node], object]  # a text is a command of ndp-sim


class Guard(enum.Enum):
    VERDICT = "the file is refused, the node keeps its devices, and the pod is not ready"
    READINESS = "the file is applied, and the pod is not ready"
    ROLLOUT = "the file is applied, and the pod stays ready; a new pod with the file does not become ready"
    NONE = "the file is applied, and the pod stays ready"


VERDICT, READINESS, ROLLOUT, NONE = Guard


@dataclasses.dataclass
class Edit:
    """`before` works on the node, and `after` causes the reason."""

    guard: Guard
    after: dict
    before: dict = dataclasses.field(default_factory=dict)
    machine: str = "dgx-h100 --gpus 1"
    setup: tuple[Step, ...] = ()  # before the plugin starts
    then: tuple[Step, ...] = ()  # while it serves with `before`


def flags(**keys):
    return {"flags": keys}


def strategy(name, **more):
    return flags(plugin={"deviceListStrategy": name, **more})


def shares(how, **entry):
    return {"sharing": {how: {"resources": [{"name": GPU, "replicas": 2} | entry]}}}


def imex(required):
    return {"imex": {"channelIDs": [0], "required": required}}


def partition(profiles):
    return f"mig --gpu 0 --mode on --profiles {profiles}"


def install(files):
    return lambda node: dataclasses.replace(KINDS["kubeadm without the toolkit"], files=files).install(node.root)


def remove(pattern):
    return lambda node: [each.unlink() for each in node.root.glob(pattern)]


def other_cdi_file(name, kind):
    def write(node):
        (node.dir / "cdi").mkdir()
        device = {"name": node.uuid(0), "containerEdits": {"env": ["A=1"]}}
        (node.dir / "cdi" / name).write_text(json.dumps({"cdiVersion": "0.5.0", "kind": kind, "devices": [device]}))

    return write


def old_toolkit(node):
    """Its runtime creates the device nodes that are missing."""
    (node.root / "usr/lib64").mkdir(exist_ok=True)
    (node.root / "usr/lib64/libnvidia-container.so.1").symlink_to("libnvidia-container.so.1.17.8")


def without_node(path):
    return old_toolkit, lambda node: node.remove_device(path)


def driver_in(directory):
    return flags(failOnInitError=False, plugin={"containerDriverRoot": directory})


def run_pod(node):
    node.allocate(1, pod="runs")


def check(key, fault, guard=ROLLOUT, machine=Edit.machine):
    """The edit enables a health check on a GPU that fails it."""
    off, on = (quick(polling={"checks": {key: value}}) for value in (False, True))
    return Edit(guard, on, off, machine, setup=(fault,))


def degraded(key, *faults, machine="dgx-h100 --gpus 2"):
    """The edit makes a warning block. A new pod can be ready before its polls have found the fault."""
    warn, block = (quick(degraded={key: value}) for value in ("warn", "block"))
    return Edit(NONE, block, warn, machine, setup=faults)


SINGLE, MIXED = flags(migStrategy="single"), flags(migStrategy="mixed")
LEGACY_HOOK = WITH_RUNTIME | {TOOLKIT_CONFIG: '[nvidia-container-runtime]\nmode = "legacy"\n'}
# Otherwise each close of the driver waits up to 5 s for this call.
QUICK_CLOSE = "function --function nvmlEventSetWait_v2 --error timeout"

EDITS = {
    # The settings do not fit the node.
    "MixedMigLayouts": Edit(VERDICT, SINGLE, MIXED, setup=(partition("3g.40gb*1,1g.10gb*2"),)),
    "MigModeIgnored": Edit(VERDICT, {}, SINGLE, setup=(partition("7g.80gb"),)),
    "MigModeUnreadable": Edit(VERDICT, SINGLE, setup=("function --function nvmlDeviceGetMigMode --error unknown",)),
    "MigDeviceUnusable": Edit(VERDICT, SINGLE | {"devices": {"include": [0]}}, SINGLE | {"devices": {"include": [1]}},
                              "dgx-h100 --gpus 2", (partition("7g.80gb"), remove("proc/driver/*/mig-minors"))),
    "MpsUnsupported": Edit(VERDICT, shares("mps", replicas=99)),
    "NotSharedByMps": Edit(VERDICT, flags(plugin={"enableResourceNaming": True}) | shares("mps", devices=[0]),
                           machine="dgx-h100 --gpus 2"),
    "MemoryLimitNotEnforced": Edit(VERDICT, shares("timeSlicing", memoryLimit="1Gi")),
    "ComputeExclusive": Edit(VERDICT, shares("timeSlicing"), setup=("set --compute-mode exclusive",)),
    "ImexChannelMissing": Edit(VERDICT, imex(required=True), imex(required=False)),
    "MigLayoutRefused": Edit(READINESS, SINGLE | layout("all-balanced")),
    "RuntimeNotSetUp": Edit(VERDICT, strategy("envvar"), strategy("driver-mounts"), setup=(install(NEW),)),
    "HookMissing": Edit(VERDICT, strategy("cdi-cri"), strategy("driver-mounts"), setup=(install(NEW),)),
    "HostPathMissing": Edit(VERDICT, flags(nvidiaDevRoot="/wrong", plugin={"deviceListStrategy": "driver-mounts"}),
                            strategy("driver-mounts"), setup=(install(NEW),)),
    "NoDriverMounts": Edit(VERDICT, strategy("driver-mounts"), machine="wsl"),
    "NoCdiEntry": Edit(READINESS, strategy("cdi-cri"), setup=without_node("/dev/nvidia0")),
    "CdiFileNotWritten": Edit(READINESS, strategy("cdi-cri"),
                              setup=(other_cdi_file("k8s.device-plugin.nvidia.com-gpu.json", "example.com/other"),)),
    "CdiNameConflict": Edit(ROLLOUT, strategy("cdi-cri"),
                            setup=(other_cdi_file("other.json", "k8s.device-plugin.nvidia.com/gpu"),)),
    "DeviceNodeMissing": Edit(READINESS, strategy("driver-mounts"), setup=without_node("/dev/nvidia0")),
    "UvmNodeMissing": Edit(READINESS, strategy("driver-mounts"), setup=without_node("/dev/nvidia-uvm")),
    "DeviceNodeUnknown": Edit(ROLLOUT, flags(plugin={"passDeviceSpecs": True}), setup=(
        "function --function nvmlDeviceGetMinorNumber --error not-supported",
        remove("proc/driver/nvidia/gpus/*/information"))),
    "LegacyHookFails": Edit(NONE, strategy("envvar"), strategy("driver-mounts"), "pcie-t4 --gpus 2",
                            (install(LEGACY_HOOK),), ("gpu --gpu 1 --state lost",)),
    "DriverUnavailable": Edit(VERDICT, driver_in("{dir}/wrong"), driver_in("{dir}/root")),
    # The edit starts a change, which waits.
    "MpsNotReady": Edit(ROLLOUT, shares("mps")),
    "HeldByPod": Edit(NONE, shares("timeSlicing"), then=(run_pod,)),
    "MigChangePending": Edit(NONE, layout("all-1g.10gb"), then=(run_pod,)),
    "MigModePending": Edit(NONE, layout("all-balanced"), machine="a30", setup=(QUICK_CLOSE, "set --passed-through 1")),
    "MigChangeFailed": Edit(NONE, SINGLE | layout("all-1g.10gb"), machine="dgx-h100 --gpus 2", setup=(
        QUICK_CLOSE, "function --function nvmlDeviceSetMigMode --gpu 1 --error unknown")),
    # The edit asks for it.
    "Fenced": Edit(NONE, quick(fencesFile="{dir}/fences.yaml"),
                   setup=(lambda node: (node.dir / "fences.yaml").write_text("- {index: 0}"),)),
    "ImexDomainFailed": Edit(ROLLOUT, imex(required=True), imex(required=False), "gb200 --gpus 1",
                             ("set --recovery-action 5",)),
    "RecoveryAction": check("recoveryAction", "set --recovery-action 2", NONE),
    "RowRemapFailed": check("rowRemap", "set --remap-failure 1"),
    "PageRetirementPending": check("retiredPages", "set --retired-pending 1 --ecc-uncorrected 1",
                                   machine="pcie-t4 --gpus 1"),
    "TooHot": check("temperature", "set --temperature 99"),
    "NotInFabric": check("fabric", "set --fabric in-progress"),
    "ComputeProhibited": check("computeMode", "set --compute-mode prohibited"),
    "NvLinkDown": degraded("nvlink", "set --gpu 0 --nvlinks-down 2"),
    "NoNvLinks": degraded("noNvlinks", "set --nvlinks-down 18"),
    "FabricDegraded": degraded("fabric", "set --fabric-health 169"),
    "NoFabric": degraded("noFabric", "set --gpu 0 --fabric not-supported"),
    "NvSwitchError": degraded("nvswitch", lambda node: node.sim(
        "log", "--message", "nvidia-nvswitch0: SXid (PCI:0000:05:00.0): 20034, Fatal, Link 30")),
    "PcieLinkNarrow": degraded("pcieWidth", "set --gpu 0 --pcie-lanes 4"),
    "PcieLinkSlow": degraded("pcieSpeed", "set --load 100", "set --gpu 0 --pcie-generation 1"),
    "PcieReplays": degraded("pcieReplays", "set --pcie-replays 600000"),
    "HardwareSlowdown": degraded("slowdown", "set --clock-reasons 136"),
    "ThermalSlowdown": degraded("thermal", "set --clock-reasons 32"),
    "PowerLimitLow": degraded("powerLimit", "set --gpu 0 --bmc-power-limit 200", machine="dgx-h200 --gpus 2"),
    "ClockLow": degraded("clock", "set --load 100 --sm-clock 345", machine="h200"),
    "ConfidentialNotReady": degraded("confidential", "set --confidential on"),
    "MemoryUnrepairable": degraded("memory", "set --unrepairable 1"),
    "SramThresholdExceeded": degraded("sram", "set --sram-threshold 1"),
    "UncorrectableEcc": degraded("ecc", "set --ecc-uncorrected 1"),
    "LeftoverMemory": degraded("leftoverMemory", "set --memory-used 70000"),
    "VgpuUnlicensed": degraded("vgpuLicense", "set --vgpu-license 0"),
}

# Settings at most decide how ndp reacts to these events. No guard judges a file for them.
EVENTS = {
    "Xid": "the driver reports an error",
    "GpuLost": "a GPU is lost",
    "BesideLostGpu": "a GPU is lost",
    "GpuMissing": "the driver stops listing a GPU",
    "IndicesChanging": "a GPU is added or removed",
    "GpuHangs": "a call does not return",
    "GpuUnreadable": "queries fail",
    "DriverError": "queries fail",
    "RowRemapPending": "the GPU has a memory error",
    "RepeatedFaults": "a GPU has a second fault",
    "ResetPending": "the stored state says that a GPU needs a reset",
    "ResetWaits": "a reset is requested, or a GPU needs one",
    "Maintenance": "a reset or a MIG change runs",
    "MigChangeBlocked": "a process opens a GPU during a MIG change",
    "MpsServerFailed": "an MPS server fails to start",
    "OutdatedAllocation": "the driver or the GPUs change under a pod",
    "StaleClaim": "the kubelet's Unprepare call is lost",
    "OtherPlugin": "another plugin runs",
    "ApiChanging": "the node changes its API while pods start, or while another plugin runs",
}


def test_each_reason_that_can_block_has_one_row():
    """The catalogue does not say which reasons block, but the manual does."""
    reasons = set(re.findall(r'\.name = "(\w+)"', (ROOT / "src/lib/base/reasons.cc").read_text()))
    blocking, others = set(), set()
    for line in (ROOT / "docs/reference/conditions.md").read_text().splitlines():
        if not line.startswith("| `"):
            continue
        names, mark = line.split("|")[1:3]
        # The table of degraded GPUs has no column for the mark.
        (blocking if mark.strip() else others).update(re.findall(r"`([A-Za-z]+)\d*`", names))
    assert blocking | others == reasons
    assert sorted([*EDITS, *EVENTS]) == sorted(blocking)


def allocatable(node):
    return sum(each["allocatable"] for each in node.resources().values())


def is_ready(plugin):
    return plugin.get("/readyz")[0] == 200


def run(node, steps):
    for step in steps:
        node.sim(step) if isinstance(step, str) else step(node)


@pytest.mark.parametrize("reason", EDITS)
def test_an_edit_meets_its_guard(node, reason):
    edit = EDITS[reason]
    before, after = (json.dumps({"version": "v1"} | quick() | each).replace("{dir}", str(node.dir))
                     for each in (edit.before, edit.after))

    def start(name, text):
        (node.dir / name).write_text(text)
        return node.start_plugin(f"--mps-root={node.dir / 'mps'}", f"--config-file={node.dir / name}",
                                 driver_root=None if "containerDriverRoot" in text else "")

    def until_reported(plugin):
        # A refused layout blocks only a GPU that the previous layout does not fit either.
        fields = {} if reason == "MigLayoutRefused" else {"blocks": True}
        eventually(lambda: plugin.conditions(reason=reason, **fields), f"{reason} is reported")

    node.up(*edit.machine.split())
    run(node, edit.setup)
    node.start_kubelet()
    plugin = start("config.yaml", before)
    devices = eventually(lambda: is_ready(plugin) and sum(each["healthy"] for each in plugin.status()["resources"]),
                         "the node works")
    eventually(lambda: allocatable(node) == devices, "the kubelet has all lists")
    run(node, edit.then)
    assert not plugin.conditions(reason=reason, blocks=True)

    if edit.guard is ROLLOUT:
        new = start("new.yaml", after)
        until_reported(new)
        eventually(lambda: reason in new.status()["deviceList"]["stopsRollout"], "the rollout stops")
        assert not is_ready(new)
        new.stop()

    node.write_config(after)
    if edit.guard is VERDICT:
        eventually(lambda: plugin.conditions(reason="ConfigInvalid"), "the file is refused")
        assert not is_ready(plugin) and allocatable(node) == devices
        # A file that was accepted once is not judged again, so this shows what the refusal has prevented.
        plugin.stop()
        (node.kubelet_dir / ".ndp-config").write_text(after)
        until_reported(start("new.yaml", after))
    else:
        until_reported(plugin)
        assert not plugin.conditions(reason="ConfigInvalid")
        assert is_ready(plugin) == (edit.guard is not READINESS)
