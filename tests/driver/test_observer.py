"""`ndp observe` as an ordinary user on the real NVML."""

import functools
import json
import os
import pathlib
import re
import shutil
import subprocess
from unittest import mock

import pytest
import yaml

from support import ROOT
from support.containers.hard_images import CRUN
from support.realnvml import images, isolation
from support.realnvml.containers import HOOK, TOOLKIT_CONFIG, install_toolkit
from support.realnvml.machine import RELEASE, SLOW_BRANCHES, WORK, uuid, write
from support.sim.node import BIN, eventually
from support.sim.observer import Observer

NOBODY = 65534
INTERVALS = {"rescanInterval": "500ms", "health": {"polling": {"interval": "500ms"}}}
GOOD, PARTLY = "available", "partly observed"


def observe(node, config=INTERVALS):
    """From a copy of the program, because that user may not be able to read the clone."""
    WORK.chmod(0o777)
    with mock.patch("subprocess.Popen", functools.partial(
            subprocess.Popen, executable=shutil.copy(BIN / "ndp", WORK), user=NOBODY, group=NOBODY, extra_groups=[])):
        return Observer(node, config=config)


def cost(machine, program):
    """Kernel calls for each poll, and peak memory in KiB. Ten polls contain each rare query once."""
    machine.until_polled(0, 5)
    calls, polls = machine.kernel.calls, machine.gpus[0].temperature_reads
    machine.until_polled(0, 20)
    each = (machine.kernel.calls - calls) / (machine.gpus[0].temperature_reads - polls)
    return each, int(re.search(r"VmHWM:\s*(\d+)", pathlib.Path(f"/proc/{program.process.pid}/status").read_text())[1])


@pytest.mark.long
@pytest.mark.parametrize("mig", ["off", "hidden", pytest.param("visible", marks=RELEASE)])
@pytest.mark.parametrize("branch", SLOW_BRANCHES)
def test_it_costs_no_more_than_the_plugin(machine, branch, mig):
    node = machine.boot(branch).node()
    if mig != "off":
        machine.partition("0,1,2,3,4,5,6,7", ",".join(["1g.10gb"] * 7))
    # On a busy machine the number of scans per poll varies, which would blur two equal counts.
    config = INTERVALS | ({"rescanInterval": "1h"} if mig == "off" else {})
    plugin = node.start_plugin("--mig-strategy=single", config=config)
    node.wait_for(allocatable=8 if mig == "off" else 56)
    plugins_calls, plugins_memory = cost(machine, plugin)
    plugin.stop()
    if mig == "hidden":  # as in a container that has only the GPUs' own device nodes
        shutil.rmtree("/dev/nvidia-caps")
    observer = observe(node, config)
    observer.until_states(*[GOOD if mig == "off" else PARTLY] * 8)
    calls, memory = cost(machine, observer)
    print(f"observer: {calls} calls, {memory} KiB; plugin: {plugins_calls} calls, {plugins_memory} KiB")
    # Each count can begin or end in the middle of a poll.
    assert 0 < calls <= plugins_calls * 1.15 and memory <= plugins_memory
    assert {each["reason"] for each in observer.conditions()} <= {"PartlyObserved"}


@pytest.mark.parametrize("branch", SLOW_BRANCHES)
def test_it_sees_an_xid_and_blames_no_gpu_that_it_cannot_open(machine, branch):
    node = machine.boot(branch, gpus=4, fixed_nodes=True).node()
    os.unlink("/dev/nvidia3")  # as on a node of nvkind
    observer = observe(node)
    observer.until_states(GOOD, GOOD, GOOD)
    machine.xid(0, 48)
    observer.until_states("needs a reset", GOOD, GOOD)
    os.chmod("/dev/nvidia2", 0o600)
    os.unlink("/dev/nvidia-modeset")  # causes a new session, which no longer lists the GPU
    eventually(lambda: observer.status()["gpus"][2].get("present") is False, "NVML omits the GPU")
    observer.until_states("needs a reset", GOOD, PARTLY)
    assert {each["gpu"] for each in observer.conditions(blocks=True)} == {uuid(0)}
    assert len(observer.conditions(reason="PartlyObserved")) == 2


def test_the_manifests_container_starts_with_crun_under_nvidias_runtime(machine):
    pod = yaml.safe_load((ROOT / "deploy/ndp-observe.yaml").read_text())["spec"]["template"]["spec"]
    (container,), user = pod["containers"], pod["securityContext"]["runAsUser"]
    machine.boot("550", 1)
    install_toolkit()
    subprocess.run(["ldconfig", "-X"], check=True)
    # crun does not work with a mix of cgroup v1 and v2, so it gets none.
    write("/usr/bin/crun", "#!/bin/sh\nmount -t tmpfs none /sys/fs/cgroup\n"
          f'exec {CRUN} --cgroup-manager=disabled "$@"\n').chmod(0o755)
    write(TOOLKIT_CONFIG, TOOLKIT_CONFIG.read_text().replace("mode =", 'runtimes = ["crun"]\nmode ='))
    root, log = WORK / "bundle/rootfs", WORK / "observer.log"
    root.mkdir(parents=True)
    subprocess.run(["tar", "-xC", root], input=images.make_layer(WORK / "image"), check=True)
    env = [f"{each['name']}={each.get('value', 'n1')}" for each in container["env"]]
    write(root.parent / "config.json", json.dumps({
        "ociVersion": "1.0.2", "hooks": {"prestart": [{"path": str(HOOK)}]},
        "root": {"path": str(root), "readonly": container["securityContext"].get("readOnlyRootFilesystem", False)},
        "process": {"cwd": "/", "args": container["command"], "user": {"uid": user, "gid": user},
                    "noNewPrivileges": True, "capabilities": {}, "env": ["PATH=/usr/bin", *env]},
        "mounts": [{"destination": f"/{path}", "type": kind, "source": kind, "options": options}
                   for path, kind, options in (("proc", "proc", []), ("dev", "tmpfs", []), ("sys", "sysfs", ["ro"]))],
        "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}], "cgroupsPath": f"{isolation.cgroup}/observer"}}))
    with log.open("a") as output:
        for command in ["create", "--bundle", root.parent], ["start"]:
            subprocess.run(["nvidia-container-runtime", *command, "observer"], stdin=subprocess.DEVNULL, stdout=output,
                           stderr=output, check=True)
    eventually(lambda: "GPUs found count=1" in log.read_text(), "the observer finds its GPU")


@pytest.mark.parametrize("branch", SLOW_BRANCHES)
def test_it_names_the_permission_for_device_nodes_of_a_group(machine, branch):
    node = machine.boot(branch, gpus=1, fixed_nodes=True).node()
    for name in "nvidiactl", "nvidia0":
        os.chmod(f"/dev/{name}", 0o660)
    observer = observe(node)
    (condition,) = eventually(lambda: observer.conditions(reason="DriverUnavailable"), "it has tried the driver")
    assert "Insufficient Permissions" in condition["message"] and "supplementalGroups" in condition["nextStep"]
