"""memoryLimit under time-slicing, and the hooks that toolkits of different ages get. tests/e2e runs NVIDIA's hook."""

import dataclasses
import json
import signal
import subprocess

import pytest

from support.privileges import needs_root
from support.sim import mig_layouts
from support.sim.dra import EVICT_ANY_AGE, Dra
from support.sim.memory_limits import (
    HOOK,
    HOOKS_1_17,
    HOOKS_1_20_0,
    HOOKS_1_20_1,
    REASON,
    config,
    hooks_of,
    install,
    up,
)
from support.sim.node import BIN, GPU, eventually, quick
from support.sim.node_kinds import HOOKS, KINDS, NEW, TOOLKIT
from support.sim.pods import APIS, Instance, edits_of, has_limit
from support.sim.runtime import stop_runtimes


def limits(node, *ids):
    """The MiB that a container with these shares would get, by GPU."""
    names = node.do("raw-allocate", resource=GPU, devices=list(ids))["response"]["cdiDevices"]
    entries = {entry["name"]: entry["containerEdits"] for entry in node.cdi()["devices"]}
    return {hook["args"][-1]: int(hook["args"][4])
            for name in names for hook in entries[name.split("=")[1]]["hooks"] if hook["path"] == "/bin/sh"}


def test_shares_add_up_for_each_gpu_and_held_names_outlive_the_configuration(node):
    up(node, "pcie-t4")
    plugin = node.start_plugin(config=config(replicas=65, memoryLimit="5Gi"))
    node.wait_for(allocatable=4 * 65)
    first, second = node.uuid(0), node.uuid(1)
    shares = [f"{first}::{n}" for n in range(65)]
    assert not plugin.conditions(reason=REASON)
    assert limits(node, shares[7], f"{second}::1", shares[2]) == {first: 10240, second: 5120}
    assert limits(node, *shares[:64]) == {first: plugin.status()["gpus"][0]["memoryMiB"]}
    (node.dir / "next.yaml").write_text(json.dumps(config("envvar", memoryLimit="5Gi")))
    assert "get no memory limit" in node.ndp("config", "validate", "--strict", str(node.dir / "next.yaml"), ok=False)
    assert "at most 64 shares" in node.ask("raw-allocate", resource=GPU, devices=shares)["error"]

    (name,) = node.allocate(1, pod="stays")["response"]["cdiDevices"]
    node.write_config(config(replicas=65, memoryLimit="700Mi"))
    eventually(lambda: limits(node, shares[0]) == {first: 700}, "the new limit counts")
    node.write_config(config(replicas=65))
    eventually(lambda: limits(node, shares[0]) == {}, "there is no limit")
    (hook,) = hooks_of(node, name)
    assert hook["args"][4] == "700"

    # A toolkit that the plugin cannot see may skip the hook with success, as `true` does.
    hook["args"][5] = "/bin/true"
    start = subprocess.run(hook["args"], input="{}", capture_output=True, text=True, check=False)
    assert start.returncode == 1 and "1.20.1" in start.stderr


def test_a_node_says_all_that_it_lacks_and_withholds_the_shares(node):
    node.up("pcie-t4")
    node.start_kubelet()
    controllers = node.root / "sys/fs/cgroup/cgroup.controllers"
    controllers.unlink()
    install(node, "usr/bin/nvidia-ctk", HOOKS_1_20_0)
    plugin = node.start_plugin("--rescan-interval=200ms", config=config("envvar", memoryLimit="1Gi"))

    def until_lacks(*words, blocks=True):
        eventually(lambda: [found for found in plugin.conditions(*words, reason=REASON, blocks=blocks)
                            if found["message"].count(";") == len(words) - 1], f"it lacks only {words}")
        node.wait_for(capacity=16, allocatable=0 if blocks else 16)
        assert plugin.get("/readyz")[0] == (503 if blocks else 200)

    node.wait_for(capacity=16, allocatable=0)
    node.write_config(config("envvar", "cdi-cri", memoryLimit="1Gi"))
    eventually(node.cdi, "CDI is in use too")
    until_lacks("driver 5", "cgroup v2", "strategy", f"nvidia-ctk lacks the hook {HOOK}", "/bin/sh")
    assert limits(node, f"{node.uuid(0)}::0") == {}
    controllers.write_text("cpuset cpu io memory pids\n")
    install(node, "bin/sh")
    install(node, "usr/bin/nvidia-ctk", HOOKS_1_20_1)
    node.write_config(config(memoryLimit="1Gi"))
    until_lacks("driver 5", "dmem and misc")
    controllers.write_text("cpuset cpu io memory pids misc\n")
    plugin.signal(signal.SIGHUP)
    until_lacks("driver 5")
    node.sim("driver upgrade", "--version", "615.20.01")
    eventually(lambda: not plugin.conditions(), "nothing is missing")
    assert limits(node, f"{node.uuid(0)}::0") == {node.uuid(0): 1024}

    node.sim("set --gpu 0 --persistence 0")
    plugin.signal(signal.SIGHUP)
    until_lacks("persistence mode", blocks=False)
    assert limits(node, f"{node.uuid(0)}::0") == {node.uuid(0): 1024}, "it holds while a program has the GPU open"


def test_mig_devices_disabled_hooks_and_whole_gpus_get_no_limit(node):
    up(node, "dgx-a100")
    node.partition(0, "3g.20gb*1,2g.10gb*1")
    settings = config(memoryLimit="1Gi")
    settings["sharing"]["timeSlicing"]["resources"] += [{"name": "mig-3g.20gb", "replicas": 2, "memoryLimit": "1Gi"},
                                                        {"name": "mig-2g.10gb", "replicas": 1, "memoryLimit": "1Gi"}]
    plugin = node.start_plugin("--mig-strategy=mixed", f"--cdi-disable-hooks={HOOK}", config=settings)
    node.wait_for("nvidia.com/mig-3g.20gb", capacity=2, allocatable=0)
    node.wait_for("nvidia.com/mig-2g.10gb", allocatable=1)
    assert plugin.conditions("MIG devices", reason=REASON, resource="nvidia.com/mig-3g.20gb")
    assert plugin.conditions("is disabled", reason=REASON, resource=GPU)
    assert plugin.conditions("resources[2].memoryLimit", reason="ConfigWarning")
    assert HOOK not in node.cdi_file().read_text()


def up_with_toolkit(node, driver):
    files = NEW | TOOLKIT | {"usr/bin/nvidia-ctk": f"{HOOKS} {HOOK}"}
    dataclasses.replace(KINDS["k3s with the toolkit"], files=files).up(node)
    node.sim("driver upgrade", "--version", driver)


def shares(**entry):
    return quick() | config("cdi-mounts", **entry)


def is_ready(ndp):
    return ndp.plugin.get("/readyz")[0] == 200


def up_with_nvidias_runtime_as_default(node, hooks=f"{HOOKS} {HOOK}"):
    kind = KINDS["EKS with Amazon Linux 2023"]
    dataclasses.replace(kind, files=kind.files | {"usr/bin/nvidia-ctk": hooks}).up(node)
    node.sim("driver upgrade", "--version", "615.20.01")


def test_auto_uses_cdi_while_shares_have_a_limit(node):
    def until_strategy(name):
        eventually(lambda: ndp.way()["strategy"] == name, f"the strategy is {name}")
        ndp.serve(16)

    up_with_nvidias_runtime_as_default(node)
    ndp = Instance(node, "device-plugin", config=quick() | config("auto")).serve(16)
    until_strategy("envvar")
    ndp.admit("before", "")
    node.write_config(quick() | config("auto", memoryLimit="3Gi"))
    until_strategy("cdi-mounts")
    limited = ndp.admit("limited", "")
    assert has_limit(edits_of(node, limited)) and "memoryLimit needs CDI" in str(ndp.way())

    node.write_config(quick() | config("auto"))
    until_strategy("envvar")
    assert has_limit(edits_of(node, limited)), "its container can restart"
    assert not ndp.plugin.conditions(reason="OutdatedAllocation")


def test_auto_keeps_envvar_if_the_toolkit_has_no_limits(node):
    """The file serves a fleet, and limits a resource that this node lacks."""
    up_with_nvidias_runtime_as_default(node, hooks=HOOKS)
    ndp = Instance(node, "device-plugin", config=config("auto", name="nvidia.com/mig-7g.80gb", memoryLimit="20Gi"))
    ndp.serve(4)
    eventually(lambda: "containerd" in str(ndp.way()), "the runtime has answered")
    assert ndp.way()["strategy"] == "envvar"


def test_auto_blames_a_runtime_that_does_not_answer(node):
    up_with_toolkit(node, "615.20.01")
    stop_runtimes(node.root)
    ndp = Instance(node, "device-plugin", config=config("auto", memoryLimit="3Gi"))
    (condition,) = eventually(lambda: ndp.plugin.conditions(reason=REASON, blocks=True), "the shares are withheld")
    assert "no container runtime has answered" in condition["message"] and "strategy" not in condition["message"]


@pytest.mark.parametrize("api", APIS)
def test_neither_a_file_nor_a_new_pod_takes_the_shares_of_a_node_that_cannot_limit_them(node, api):
    up_with_toolkit(node, "570.86.15")
    old = Instance(node, api, *EVICT_ANY_AGE, config=shares()).serve(16)
    old.admit("runs", "gpu-0-share-0")
    node.write_config(shares(memoryLimit="3Gi"))
    eventually(lambda: old.plugin.conditions("would get no memory limit", reason="ConfigInvalid"), "it is refused")
    assert old.offered() == 16

    node.write_config(shares())
    file = node.dir / "next.yaml"
    file.write_text(json.dumps({"version": "v1"} | shares(memoryLimit="3Gi")))
    new = Instance(node, api, *EVICT_ANY_AGE, f"--config-file={file}")
    eventually(lambda: new.plugin.conditions("would get no memory limit", reason="ConfigInvalid"), "it is refused")
    assert not is_ready(new) and old.offered() == 16


@pytest.mark.parametrize("api", APIS)
def test_a_new_pod_that_would_withhold_the_shares_stands_by(node, api):
    up_with_toolkit(node, "615.20.01")
    old = Instance(node, api, config=shares(memoryLimit="3Gi")).serve(16)
    new = Instance(node, api, f"--cdi-disable-hooks={HOOK}", config=shares(memoryLimit="3Gi"))
    eventually(lambda: "would get no memory limit" in new.way()["standby"], "it stands by")
    assert not is_ready(new) and old.offered() == 16
    old.plugin.stop()
    assert {gpu["availability"] for gpu in new.plugin.status()["gpus"]} == {"none"}
    assert new.plugin.conditions(reason=REASON, blocks=True)
    eventually(lambda: "standby" not in new.way(), "it runs alone")
    assert not is_ready(new.serve(0))


@pytest.mark.parametrize("api", APIS)
def test_the_shares_follow_the_driver_and_no_pod_is_evicted(node, api):
    up_with_toolkit(node, "615.20.01")
    ndp = Instance(node, api, *EVICT_ANY_AGE, config=shares(memoryLimit="3Gi")).serve(16)
    assert has_limit(edits_of(node, ndp.admit("runs", "gpu-0-share-0")))
    node.sim("driver upgrade", "--version", "570.86.15")
    eventually(lambda: ndp.plugin.conditions("driver 570", reason=REASON, blocks=True), "the driver is too old")
    ndp.serve(0)
    (condition,) = ndp.plugin.conditions("driver 570", reason=REASON)
    assert not is_ready(ndp) and "evictAt" not in condition and "remove memoryLimit" in condition["nextStep"]
    assert not ndp.dra or "NoExecute" not in str(ndp.dra.taints())
    ndp.end("runs")
    node.write_config(shares())
    ndp.serve(16)
    eventually(lambda: is_ready(ndp), "it is ready")


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize(("driver", "offered"), [("615.20.01", 16), ("570.86.15", 0)])
def test_the_last_verdict_stays_while_the_driver_is_released_or_unavailable(node, api, driver, offered):
    def start():
        return Instance(node, api, config=shares(memoryLimit="3Gi") | quick(grace="1h")).serve(offered)

    def check(pod):
        assert ndp.offered() == offered and bool(ndp.plugin.conditions(reason=REASON, blocks=True)) == (not offered)
        assert not offered or has_limit(edits_of(node, ndp.admit(pod, f"gpu-0-share-{len(pod)}")))

    up_with_toolkit(node, driver)
    ndp = start()
    node.ndp("release")
    check("a")
    ndp.plugin.stop()
    ndp = start()
    check("bb")
    node.sim("function --function nvmlInitWithFlags --error unknown")
    node.ndp("resume")
    eventually(lambda: ndp.plugin.conditions(reason="DriverUnavailable"), "the driver is unavailable")
    check("ccc")


def test_a_gpu_without_memory_of_its_own_stays_withheld_after_a_restart_without_the_driver(node):
    profile = node.dir / "gb10.yaml"
    profile.write_text("driver: 580.95.05\ncuda: '13.0'\n"
                       "gpus: [{name: NVIDIA GB10, memoryMiB: 0, computeCapability: '12.1', pci: ['01:00']}]\n")
    up(node, str(profile))
    for _ in range(2):
        plugin = node.start_plugin(config=config(memoryLimit="100Mi"))
        eventually(lambda now=plugin: now.conditions("no memory of its own", blocks=True), "the shares are withheld")
        node.ndp("release")
        plugin.stop()


def test_a_limit_that_the_hardware_enforces_withholds_nothing(node):
    node.up("dgx-a100", "--gpus", "2")
    node.partition(0, "3g.20gb*1,1g.5gb*1")
    node.start_kubelet()
    settings = config("envvar", memoryLimit="40Gi")
    settings["sharing"]["timeSlicing"]["resources"] += [{"name": "mig-1g.5gb", "replicas": 2, "memoryLimit": "4864Mi"},
                                                        {"name": "mig-3g.20gb", "replicas": 2, "memoryLimit": "4864Mi"}]
    plugin = node.start_plugin("--mig-strategy=mixed", config=settings)
    node.wait_for(allocatable=4)
    node.wait_for("nvidia.com/mig-1g.5gb", allocatable=2)
    node.wait_for("nvidia.com/mig-3g.20gb", capacity=2, allocatable=0)
    assert [each["resource"] for each in plugin.conditions(reason=REASON)] == ["nvidia.com/mig-3g.20gb"]


def test_only_the_shares_without_a_limit_are_withheld(node):
    up(node, "dgx-a100")
    node.partition(0, "3g.20gb*1")
    plugin = node.start_plugin(config=config(memoryLimit="1Gi"))
    node.wait_for(capacity=32, allocatable=28)
    assert [each["gpu"] for each in plugin.conditions(reason=REASON, blocks=True)] == [node.uuid(0)]
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is ready")
    (node.dir / "next.yaml").write_text(json.dumps(config(memoryLimit="2Gi")))
    assert "get no memory limit" in node.ndp("config", "validate", str(node.dir / "next.yaml")), "nothing gets worse"


def test_a_file_is_validated_with_the_api_that_it_selects(node):
    up_with_toolkit(node, "615.20.01")
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    node.start_kubelet()
    mounts = {"flags": {"plugin": {"deviceListStrategy": ["driver-mounts"]}}}
    Dra(node, "agent", containerRuntimeVersion="containerd://1.7.28").start(config=mounts | {"api": "device-plugin"})
    node.wait_for(allocatable=len(node.gpus()))
    file = node.dir / "next.yaml"
    file.write_text(json.dumps(shares(memoryLimit="3Gi") | mounts | {"api": "dra"}))
    assert "get no memory limit" not in node.ndp("config", "validate", str(file))
    file.write_text(json.dumps(shares(memoryLimit="3Gi") | mounts | {"api": "device-plugin"}))
    assert "get no memory limit" in node.ndp("config", "validate", str(file), ok=False)


def until_layout_must_come_first(plugin):
    eventually(lambda: "apply the MIG layout first" in str(plugin.conditions(reason="ConfigInvalid")), "it is refused")


def test_on_ampere_a_limit_for_whole_gpus_follows_the_layout_that_removes_the_mig_devices(node):
    """A monitor can block the layout for good, and the MIG devices would then have the limit."""
    up(node, "a30")
    for gpu in range(len(node.gpus())):
        node.partition(gpu, "4g.24gb")
    plugin = node.start_plugin("--mig-strategy=single", config=quick() | config())
    count = 4 * len(node.gpus())
    node.wait_for(allocatable=count)
    node.write_config(quick() | config(memoryLimit="1Gi"))
    eventually(lambda: plugin.conditions("MIG devices", reason="ConfigInvalid"), "it is refused")
    assert "apply the MIG layout first" not in str(plugin.conditions())
    node.write_config(with_layout("all-disabled", memoryLimit="1Gi"))
    until_layout_must_come_first(plugin)
    node.wait_for(allocatable=count)
    node.write_config(with_layout("all-disabled"))
    mig_layouts.until_state(plugin, "all-disabled")
    node.write_config(with_layout("all-disabled", memoryLimit="1Gi"))
    eventually(lambda: limits(node, f"{node.uuid(0)}::0") == {node.uuid(0): 1024}, "the limit applies")


@pytest.mark.parametrize("api", APIS)
def test_a_new_pod_stands_by_if_only_its_layout_would_give_the_shares_their_limit(node, api):
    up_for_layouts(node, "dgx-a100", gpus=1)
    node.partition(0, "7g.40gb")
    old = Instance(node, api, "--mig-strategy=single", config=shares()).serve(4)
    file = node.dir / "next.yaml"
    file.write_text(json.dumps({"version": "v1", "mig": {"layout": "all-disabled"}} | shares(memoryLimit="1Gi")))
    new = Instance(node, api, "--mig-strategy=single", f"--config-file={file}")
    until_layout_must_come_first(new.plugin)
    assert not is_ready(new) and old.offered() == 4


def up_for_layouts(node, profile, gpus):
    node.up(profile, "--gpus", str(gpus))
    files = NEW | TOOLKIT | {"usr/bin/nvidia-ctk": f"{HOOKS} {HOOK}"}
    dataclasses.replace(KINDS["k3s with the toolkit"], files=files).install(node.root)
    node.sim("driver upgrade", "--version", "615.20.01")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")


@needs_root
@pytest.mark.parametrize("api", APIS)
def test_with_single_a_gpu_that_a_pod_keeps_whole_does_not_excuse_a_limit(node, api):
    up_for_layouts(node, "dgx-h100", gpus=2)
    ndp = Instance(node, api, "--mig-strategy=single", config=shares()).serve(8)
    ndp.admit("runs", "gpu-1-share-0")
    layout = {"mig": {"layout": "all-1g.10gb"}}
    node.write_config(shares() | layout)
    eventually(lambda: ndp.offered() == 28, "the free GPU has the layout")
    node.write_config(shares(memoryLimit="1Gi") | layout)
    eventually(lambda: ndp.plugin.conditions("MIG devices", reason="ConfigInvalid"), "it is refused")
    ndp.end("runs")
    eventually(lambda: ndp.offered() == 56, "both GPUs have the layout")


def with_layout(layout, **entry):
    return quick() | config(**entry) | {"mig": {"layout": layout}}


@pytest.mark.parametrize("hides_profiles", [0, 1])
def test_a_layout_is_refused_if_its_devices_would_get_no_limit(node, hides_profiles):
    up(node, "a30")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    node.sim(f"set --hide-mig-profiles {hides_profiles}")
    plugin = node.start_plugin("--mig-strategy=single", config=quick() | config())
    gpus = len(node.gpus())
    node.wait_for(allocatable=4 * gpus)
    node.write_config(with_layout("all-2g.12gb", memoryLimit="1Gi"))
    eventually(lambda: plugin.conditions("would get no memory limit", reason="MigLayoutRefused"), "it is refused")
    eventually(lambda: mig_layouts.profiles(node) == [None] * gpus, "the GPUs are whole")
    node.wait_for(capacity=4 * gpus, allocatable=4 * gpus)
    assert plugin.get("/readyz")[0] == 503

    # Only root can create the nodes of MIG devices, so their shares may be withheld for that.
    def until_offers(shares):
        node.wait_for(capacity=shares)
        assert not plugin.conditions(reason=REASON, blocks=True)

    node.write_config(with_layout("all-2g.12gb", memoryLimit="12Gi"))  # the hardware enforces it
    until_offers(8 * gpus)
    node.write_config(with_layout("all-1g.6gb", memoryLimit="1Gi"))
    eventually(lambda: plugin.conditions("would get no memory limit", reason="ConfigInvalid"), "the file is refused")
    until_offers(8 * gpus)
    node.write_config(with_layout("all-1g.6gb", memoryLimit="6Gi"))
    until_offers(16 * gpus)


@needs_root  # to create the nodes of MIG devices
@pytest.mark.parametrize("obstacle", ["MigChangeFailed", "MigChangePending"])
def test_a_limit_for_an_unfinished_layout_names_that_layout(node, obstacle):
    up(node, "a30")
    plugin = node.start_plugin("--mig-strategy=single", config=with_layout("all-2g.12gb", memoryLimit="12Gi"))
    mig_layouts.until_state(plugin, "all-2g.12gb")
    node.wait_for(allocatable=8 * len(node.gpus()))
    if obstacle == "MigChangeFailed":
        node.sim("set --instances-open 1")
    else:
        node.allocate(1, pod="p")
    node.write_config(with_layout("all-1g.6gb", memoryLimit="6Gi"))
    step = f"complete the change to the MIG layout all-1g.6gb, as {obstacle} says; or remove memoryLimit"
    eventually(lambda: {each["nextStep"] for each in plugin.conditions(reason=REASON, blocks=True)} == {step},
               "the step names the layout", pause=0.1)


def test_the_gpu_operator_gets_its_own_value_for_cdi(node):
    up(node, "pcie-t4")
    plugin = node.start_plugin(config=config("envvar", memoryLimit="5Gi"), env={"DEPLOYED_BY": "gpu-operator"})
    (found,) = eventually(lambda: plugin.conditions(reason=REASON, blocks=True), "the shares are withheld")
    assert "cdi.enabled=true" in found["nextStep"] and "=cdi-annotations" in found["nextStep"]
    assert "cdi-mounts" not in found["nextStep"]


@needs_root  # to create the nodes of MIG devices
@pytest.mark.parametrize("strategy", ["single", "mixed"])
def test_the_devices_of_a_lost_gpu_do_not_keep_a_layout_and_its_limit_from_the_others(node, strategy):
    def settings(profile, limit):
        name = GPU if strategy == "single" else f"nvidia.com/mig-{profile}"
        return with_layout(f"all-{profile}", name=name, memoryLimit=limit)

    up(node, "a30")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    plugin = node.start_plugin(f"--mig-strategy={strategy}", config=settings("2g.12gb", "12Gi"))
    mig_layouts.until_state(plugin, "all-2g.12gb")
    node.sim("gpu --gpu 1 --state lost")
    eventually(lambda: plugin.conditions(reason="GpuLost"), "the GPU is lost")
    node.write_config(settings("1g.6gb", "1Gi"))
    eventually(lambda: plugin.conditions("would get no memory limit", reason="ConfigInvalid"), "the file is refused")
    node.write_config(settings("1g.6gb", "6Gi"))
    eventually(lambda: not plugin.conditions(reason="ConfigInvalid"), "the hardware enforces this limit")
    eventually(lambda: mig_layouts.profiles(node)[0] == ["1g.6gb"] * 4, "the layout applies")


@needs_root
def test_a_lost_gpu_does_not_excuse_a_limit_for_a_gpu_that_the_layout_leaves_alone(node):
    mig_layouts.up(node, gpus=3)
    layout = quick() | mig_layouts.own(node, mig_layouts.on("3g.40gb: 2", gpus=[0, 1]))
    plugin = node.start_plugin("--mig-strategy=mixed", config=layout | config())
    mig_layouts.until_state(plugin, "mine")
    node.sim("gpu --gpu 1 --state lost")
    eventually(lambda: plugin.conditions(reason="GpuLost"), "the GPU is lost")
    node.write_config(layout | config(memoryLimit="4Gi"))
    eventually(lambda: plugin.conditions("has no memory limits", reason="ConfigInvalid"), "it is refused")
    node.wait_for(allocatable=4)


def test_a_layout_applies_although_some_of_its_shares_are_withheld(node):
    mig_layouts.up(node)
    settings = mig_layouts.config("all-balanced")
    plugin = node.start_plugin(config=settings | config("envvar", name="mig-3g.40gb", memoryLimit="1Gi"))
    node.wait_for("nvidia.com/mig-3g.40gb", capacity=4, allocatable=0)
    node.wait_for("nvidia.com/mig-1g.10gb", allocatable=2)
    assert "MigLayoutRefused" not in plugin.log()


def only_on_gpu_0(node, devices):
    return mig_layouts.own(node, mig_layouts.on(devices, gpus=[0]) + ", {devices: [1], mig-enabled: false}")


@pytest.mark.parametrize("kind", ["whole", "partly", "other-gpu"])
def test_a_first_layout_does_not_excuse_a_limit_for_the_devices_that_it_keeps(node, kind):
    mig_layouts.up(node, gpus=2)
    node.partition(0, "7g.80gb")
    name = "nvidia.com/mig-7g.80gb"
    plugin = node.start_plugin("--mig-strategy=mixed", config=quick() | config(name=name))
    node.wait_for(name, allocatable=4)
    layout = {"whole": lambda: mig_layouts.config("all-7g.80gb"),
              "partly": lambda: only_on_gpu_0(node, "7g.80gb: 1"),
              "other-gpu": lambda: mig_layouts.own(node, "{devices: [1], mig-enabled: false}")}[kind]()
    node.write_config(quick() | config(name=name, memoryLimit="1Gi") | layout)
    eventually(lambda: plugin.conditions("MIG devices", reason="ConfigInvalid"), "it is refused")
    node.wait_for(name, allocatable=4)


@needs_root
def test_a_layout_for_some_gpus_is_judged_by_the_devices_that_it_creates(node):
    def settings(profile, limit):
        layout = only_on_gpu_0(node, f"{profile}: 1")
        file = (node.dir / "layouts.yaml").rename(node.dir / f"{profile}.yaml")
        layout["mig"]["configFile"] = str(file)
        return quick() | config(name=f"nvidia.com/mig-{profile}", memoryLimit=limit) | layout

    mig_layouts.up(node, gpus=2)
    plugin = node.start_plugin("--mig-strategy=mixed", config=settings("7g.80gb", "80Gi"))
    node.wait_for("nvidia.com/mig-7g.80gb", allocatable=4)
    node.write_config(settings("1g.10gb", "1Gi"))
    eventually(lambda: plugin.conditions("would get no memory limit", reason="ConfigInvalid"), "the file is refused")
    node.write_config(settings("1g.10gb", "10Gi"))
    node.wait_for("nvidia.com/mig-1g.10gb", allocatable=4)


@needs_root
def test_a_lost_whole_gpu_does_not_excuse_its_limit(node):
    mig_layouts.up(node, gpus=2)
    layout = quick() | only_on_gpu_0(node, "7g.80gb: 1")
    plugin = node.start_plugin("--mig-strategy=mixed", config=layout | config())
    mig_layouts.until_state(plugin, "mine")
    node.wait_for(allocatable=4)
    node.sim("gpu --gpu 1 --state lost")
    eventually(lambda: plugin.conditions(reason="GpuLost"), "the GPU is lost")
    node.write_config(layout | config(memoryLimit="1Gi"))
    eventually(lambda: plugin.conditions("has no memory limits", reason="ConfigInvalid"), "it is refused")


@needs_root
def test_with_single_a_lost_whole_gpu_does_not_excuse_a_limit_for_the_devices_of_the_others(node):
    mig_layouts.up(node, gpus=2)
    node.sim("driver upgrade", "--version", "615.20.01")
    plugin = node.start_plugin("--mig-strategy=single", config=quick() | config())
    node.wait_for(allocatable=8)
    node.sim("gpu --gpu 1 --state lost")
    eventually(lambda: plugin.conditions(reason="GpuLost"), "the GPU is lost")
    node.write_config(with_layout("all-1g.10gb"))
    node.wait_for(allocatable=28)
    node.write_config(with_layout("all-1g.10gb", memoryLimit="1Gi"))
    eventually(lambda: plugin.conditions("MIG devices", reason="ConfigInvalid"), "it is refused")
    node.wait_for(allocatable=28)


def test_devices_that_the_layout_will_remove_do_not_excuse_a_limit_that_it_cannot_cure(node):
    up_for_layouts(node, "dgx-a100", gpus=1)
    node.partition(0, "7g.40gb")
    node.sim("function --function nvmlComputeInstanceDestroy --error in-use")
    layout = {"mig": {"layout": "all-disabled"}}
    ndp = Instance(node, "device-plugin", "--mig-strategy=single", config=shares(memoryLimit="1Gi") | layout)
    mig_layouts.until_state(ndp.plugin, "all-disabled", "failed")
    node.write_config(quick() | config("driver-mounts", memoryLimit="1Gi") | layout)
    eventually(lambda: ndp.plugin.conditions("no memory limit", reason="ConfigInvalid"), "it is refused")


def test_a_refusal_names_the_layout_once_the_driver_has_limits(node):
    up_for_layouts(node, "dgx-a100", gpus=1)
    node.partition(0, "7g.40gb")
    node.sim("driver upgrade", "--version", "570.86.15")
    ndp = Instance(node, "device-plugin", "--mig-strategy=single", config=shares()).serve(4)
    node.write_config(shares(memoryLimit="1Gi") | {"mig": {"layout": "all-disabled"}})
    eventually(lambda: ndp.plugin.conditions("has no memory limits", reason="ConfigInvalid"), "it is refused")
    node.sim("driver upgrade", "--version", "615.20.01")
    until_layout_must_come_first(ndp.plugin)


@needs_root
@pytest.mark.parametrize("api", APIS)
def test_one_rollout_may_change_the_layout_and_the_limit_if_no_gpu_needs_a_reset(node, api):
    up_for_layouts(node, "dgx-h100", gpus=1)
    node.partition(0, "7g.80gb")
    old = Instance(node, api, "--mig-strategy=single", config=shares()).serve(4)
    file = node.dir / "next.yaml"
    file.write_text(json.dumps({"version": "v1", "mig": {"layout": "all-disabled"}} | shares(memoryLimit="1Gi")))
    new = Instance(node, api, "--mig-strategy=single", f"--config-file={file}")
    if new.dra:
        new.dra.register()
    eventually(lambda: is_ready(new), "the rollout continues")
    old.plugin.stop()
    mig_layouts.until_state(new.plugin, "all-disabled")
    eventually(lambda: new.offered() == 4, "the whole GPU has its shares")


def label_layout(node, name):
    agent = node.dir / "agent"
    agent.mkdir(exist_ok=True)
    (agent / "new").write_text(json.dumps({"version": 1, "labels": {"nvidia.com/mig.config": name} if name else {}}))
    (agent / "new").rename(agent / "mig.json")


def start_with_label(node, name, settings, gpus=1):
    mig_layouts.up(node, gpus=gpus)
    label_layout(node, name)
    return node.start_plugin("--mig-strategy=single", "--mig-from-label", f"--agent-dir={node.dir / 'agent'}",
                             config=settings)


@needs_root
def test_a_refused_label_does_not_excuse_a_limit(node):
    plugin = start_with_label(node, "all-1g.10gb", quick() | config(memoryLimit="10Gi"))
    mig_layouts.until_state(plugin, "all-1g.10gb")
    label_layout(node, "all-7g.80gb")
    mig_layouts.until_state(plugin, "all-7g.80gb", "failed")
    node.write_config(quick() | config(memoryLimit="5Gi"))
    eventually(lambda: plugin.conditions("MIG devices", reason="ConfigInvalid"), "it is refused")
    node.wait_for(allocatable=28)


@needs_root
def test_a_label_is_refused_while_its_whole_gpus_would_get_no_limit(node):
    plugin = start_with_label(node, "all-1g.10gb", quick() | config(memoryLimit="10Gi"))
    mig_layouts.until_state(plugin, "all-1g.10gb")
    label_layout(node, "all-disabled")
    mig_layouts.until_condition(plugin, "MigLayoutRefused", "has no memory limits")
    node.wait_for(allocatable=28)

    # The node keeps its MIG devices, which could not get this limit.
    node.write_config(quick() | config(memoryLimit="5Gi"))
    eventually(lambda: plugin.conditions("MIG devices", reason="ConfigInvalid"), "the file is refused")
    node.wait_for(allocatable=28)

    node.write_config(quick() | config())
    mig_layouts.until_state(plugin, "all-disabled")
    node.wait_for(allocatable=4)


@needs_root
def test_a_label_may_select_whole_gpus_that_get_their_limit(node):
    up_for_layouts(node, "dgx-h100", gpus=1)
    label_layout(node, "all-1g.10gb")
    ndp = Instance(node, "device-plugin", "--mig-strategy=single", "--mig-from-label",
                   f"--agent-dir={node.dir / 'agent'}", config=quick() | config(memoryLimit="10Gi"))
    mig_layouts.until_state(ndp.plugin, "all-1g.10gb")
    label_layout(node, "all-disabled")
    mig_layouts.until_state(ndp.plugin, "all-disabled")
    node.wait_for(allocatable=4)


@needs_root
def test_a_label_that_only_one_gpu_has_followed_does_not_excuse_a_limit(node):
    plugin = start_with_label(node, "all-1g.10gb", quick() | config(), gpus=2)
    node.wait_for(allocatable=56)
    node.allocate(1, pod="runs")
    label_layout(node, "all-7g.80gb")
    eventually(lambda: ["7g.80gb"] in mig_layouts.profiles(node), "the free GPU has the layout")
    node.wait_for(allocatable=4)
    node.write_config(quick() | config(memoryLimit="10Gi"))
    eventually(lambda: plugin.conditions("MIG devices", reason="ConfigInvalid"), "it is refused")
    node.do("release", pod="runs")
    node.wait_for(allocatable=8)


@needs_root
@pytest.mark.parametrize(("label", "default", "shares"), [
    (None, "all-1g.10gb", 28), (None, "all-disabled", None), ("all-7g.80gb", "all-1g.10gb", None)])
def test_with_labels_a_limit_is_judged_by_the_layout_that_the_node_would_get(node, label, default, shares):
    plugin = start_with_label(node, label, with_layout("all-7g.80gb", memoryLimit="80Gi"))
    mig_layouts.until_state(plugin, "all-7g.80gb")
    node.write_config(with_layout(default, memoryLimit="10Gi"))
    if shares is None:
        eventually(lambda: plugin.conditions("would get no memory limit", reason="ConfigInvalid"), "it is refused")
    node.wait_for(allocatable=shares or 4)


def test_a_file_is_refused_if_the_whole_gpus_of_its_layout_would_get_no_limit(node):
    mig_layouts.up(node)
    node.partition(0, "7g.80gb")
    plugin = node.start_plugin("--mig-strategy=single", config=quick() | config())
    node.wait_for(allocatable=4)
    node.write_config(with_layout("all-disabled", memoryLimit="1Gi"))
    eventually(lambda: plugin.conditions("has no memory limits", reason="ConfigInvalid"), "it is refused")
    node.wait_for(allocatable=4)


def test_files_have_only_the_hooks_that_the_toolkit_has(node):
    node.up("a30")

    def hooks(*args):
        file = node.dir / "generated.json"
        subprocess.run([BIN / "ndp", "cdi", "generate", f"--output={file}", f"--driver-root-ctr-path={node.root}",
                        f"--host-root={node.root}", *args], check=True)
        spec = json.loads(file.read_text())
        return {hook["args"][1] for part in [spec, *spec["devices"]] for hook in part["containerEdits"]["hooks"]}

    install(node, "usr/bin/nvidia-cdi-hook", ["a wrapper"])
    assert hooks() == HOOKS_1_20_1
    assert hooks(*(f"--disable-hook={hook}" for hook in HOOKS_1_20_0 - HOOKS_1_17)) == HOOKS_1_17
    for known in [HOOKS_1_17, HOOKS_1_20_0, HOOKS_1_20_1]:
        install(node, "usr/bin/nvidia-cdi-hook.real", known)
        assert hooks() == known
