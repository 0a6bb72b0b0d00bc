"""Real containers start, and ndp's pod knows the mode, while Debian's nvidia-persistenced comes and goes."""

import pathlib
import signal

import pytest

from support.realnvml.containers import ContainerNode, install_toolkit
from support.realnvml.isolation import BIND, RECURSIVE, mount
from support.realnvml.machine import WORK, uuid, write
from support.sim.node import GPU, eventually

pytestmark = pytest.mark.long
OFTEN = {"rescanInterval": "1s"}
CDI = pathlib.Path("/run/cdi")


def claim_cgroup_v2():
    """Memory limits need it. Only this test's own mounts change."""
    groups, kept = pathlib.Path("/sys/fs/cgroup"), WORK / "cgroups"
    controllers = groups / "cgroup.controllers"
    if controllers.exists():
        mount(write(WORK / "controllers", controllers.read_text().strip() + " misc\n"), controllers, flags=BIND)
        return
    kept.mkdir()
    mount(groups, kept, flags=BIND | RECURSIVE)
    mount("standin", groups, "tmpfs")
    for each in kept.iterdir():
        if each.is_symlink():
            (groups / each.name).symlink_to(each.readlink())
        else:
            (groups / each.name).mkdir()
            mount(each, groups / each.name, flags=BIND)
    write(controllers, "cpu memory misc\n")


def until_mounted(wanted):
    def mounted():
        return {"nvidia-persistenced/socket" in file.read_text() for file in CDI.glob("k8s.*gpu*.json")}

    eventually(lambda: mounted() == {wanted}, f"the CDI files have the daemon's socket: {wanted}", pause=0.1)


def test_pods_start_while_the_daemon_comes_and_goes(machine):
    machine.boot("550", gpus=2)
    install_toolkit()
    node = ContainerNode(machine)
    node.install(OFTEN)
    assert node.status()["deviceList"]["strategy"] == "cdi-mounts"
    # As on Ubuntu. Nothing but its socket then shows the daemon.
    machine.start_persistenced("--no-persistence-mode")
    for runs in True, False:
        if not runs:
            machine.stop_persistenced()
        until_mounted(runs)
        printed, (given,) = node.result(node.job({GPU: 1}))
        assert printed.endswith("END 0") and given in printed, printed


def test_claims_start_and_know_the_mode_while_the_daemon_comes_and_goes(machine):
    def until_enforced(*wanted):
        def enforced():
            return tuple(each["attributes"]["memoryEnforced"]["bool"] for _, each in sorted(dra.devices().items()))

        eventually(lambda: enforced() == wanted, f"memoryEnforced is {wanted}", pause=0.1)

    machine.boot("550", gpus=2, claimed_version="615.20.01")
    claim_cgroup_v2()
    install_toolkit()
    machine.start_persistenced()
    node = ContainerNode(machine)
    dra = node.install_dra(OFTEN, dra={"memoryShares": True})
    until_enforced(True, True)
    names = [name for *_, name in dra.prepare("stays", dra.name_of(uuid(0)))]
    for how in signal.SIGTERM, signal.SIGKILL:
        machine.stop_persistenced(how)
        until_enforced(False, False)
        eventually(lambda: node.run_with_cdi(names)[0] == 0, "the claim's container starts", pause=0.5)
        machine.start_persistenced()
        until_enforced(True, True)
        code, printed = node.run_with_cdi(names)
        assert code == 0 and uuid(0) in printed, printed
    machine.smi("-i 1 -pm 0")
    until_enforced(True, False)
