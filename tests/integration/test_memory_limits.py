"""memoryLimit under time-slicing, and the hooks that toolkits of different ages get. tests/e2e runs NVIDIA's hook."""

import json
import signal
import subprocess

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
from support.sim.node import BIN, GPU, eventually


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


def test_a_node_says_all_that_it_lacks_and_keeps_working(node):
    node.up("pcie-t4")
    node.start_kubelet()
    controllers = node.root / "sys/fs/cgroup/cgroup.controllers"
    controllers.unlink()
    install(node, "usr/bin/nvidia-ctk", HOOKS_1_20_0)
    plugin = node.start_plugin("--rescan-interval=200ms", config=config("envvar", memoryLimit="1Gi"))
    node.wait_for(allocatable=16)

    def until_lacks(*words):
        eventually(lambda: [found for found in plugin.conditions(*words, reason=REASON, blocks=False)
                            if found["message"].count(";") == len(words) - 1], f"it lacks only {words}")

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
    until_lacks("persistence mode")
    assert limits(node, f"{node.uuid(0)}::0") == {node.uuid(0): 1024}, "it holds while a program has the GPU open"


def test_mig_devices_disabled_hooks_and_whole_gpus_get_no_limit(node):
    up(node, "dgx-a100")
    node.partition(0, "3g.20gb*1,2g.10gb*1")
    settings = config(memoryLimit="1Gi")
    settings["sharing"]["timeSlicing"]["resources"] += [{"name": "mig-3g.20gb", "replicas": 2, "memoryLimit": "1Gi"},
                                                        {"name": "mig-2g.10gb", "replicas": 1, "memoryLimit": "1Gi"}]
    plugin = node.start_plugin("--mig-strategy=mixed", f"--cdi-disable-hooks={HOOK}", config=settings)
    node.wait_for("nvidia.com/mig-3g.20gb", allocatable=2)
    assert plugin.conditions("MIG devices", reason=REASON, resource="nvidia.com/mig-3g.20gb")
    assert plugin.conditions("is disabled", reason=REASON, resource=GPU)
    assert plugin.conditions("resources[2].memoryLimit", reason="ConfigWarning")
    assert HOOK not in node.cdi_file().read_text()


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
