"""Commands for running plugins: ndp health clear, release, resume. Fences have a file of their own."""

import json
import stat
import subprocess
from concurrent.futures import ThreadPoolExecutor

import pytest

from support.sim.node import BIN, LASTING, eventually, needs_real_root, open_files, signal


def driver_files(node, plugin):
    """Libraries and files of the driver that the process has open."""
    mapped = {line.split()[-1] for line in open(f"/proc/{plugin.process.pid}/maps") if "libnvidia-ml" in line}
    return mapped | {target for target in open_files(plugin) if ("nvidia" in target or ".ndp-sim" in target)
                     and not target.startswith(str(node.kubelet_dir))}


def sessions(node):
    return json.loads(node.sim("sessions --json"))


@pytest.mark.long
def test_release_lets_go_of_everything_and_ends_by_itself(node):
    plugin = node.serve(config=LASTING)
    node.await_events()
    node.xid(1, 79)
    node.wait_for(capacity=8, allocatable=7)
    assert "in use" in node.sim("reset --gpu 1", ok=False)
    assert len(sessions(node)) == 1 and driver_files(node, plugin)

    node.ndp("release")
    assert sessions(node) == [] and driver_files(node, plugin) == set()
    node.sim("reset --gpu 1")
    node.sim("mig --gpu 3 --mode on")
    node.sim("mig --gpu 3 --mode off")
    driver = json.loads(node.ndp("status", "-o", "json"))["driver"]
    assert driver["closed"] and driver["releasedSince"] and not driver["open"]
    assert plugin.metric("ndp_driver_released") == 1 and plugin.metric("ndp_driver_up") == 0

    # Lists, fences and reloads go on, and none of them opens the driver.
    node.ndp("health", "fence", "4", "--reason", "not now")
    plugin.signal(signal.SIGHUP)
    eventually(lambda: "SIGHUP" in plugin.log(), "it reads its configuration again")
    node.wait_for(capacity=8, allocatable=6)
    assert node.do("raw-allocate", resource="nvidia.com/gpu", devices=[node.uuid(0)])["response"]["envs"]
    assert plugin.get("/livez")[0] == 200 and plugin.get("/readyz")[0] == 200
    assert sessions(node) == []

    node.ndp("release", "--for", "1s")  # the last request counts
    eventually(lambda: len(sessions(node)) == 1, "the release ends by itself", pause=0.1)
    eventually(lambda: plugin.reasons(node.uuid(1))[0]["nextStep"].startswith("none"), "the reset is seen")


@pytest.mark.long
def test_release_waits_until_the_driver_has_shut_down(node):
    plugin = node.serve("pcie-t4", 4)
    node.sim("function --function nvmlShutdown --latency 8s")
    node.ndp("release")
    assert sessions(node) == [] and driver_files(node, plugin) == set()


def test_resume_ends_a_release_and_the_node_is_scanned(node):
    plugin = node.serve(config=LASTING | {"flags": {"migStrategy": "mixed"}})
    node.ndp("release")
    node.partition(3, "1g.10gb*7")
    node.sim("gpu --gpu 6 --remove")
    node.ndp("resume")
    node.wait_for("nvidia.com/mig-1g.10gb", capacity=7, allocatable=7)
    plugin.until_unhealthy(node.uuid(6), "GpuMissing")


@pytest.mark.long
def test_commands_reach_every_instance(node):
    plugins = [node.serve(config=LASTING), node.start_plugin(config=LASTING)]
    eventually(lambda: [each["eventSets"] for each in sessions(node)] == [1, 1], "both watch", pause=0.1)
    with ThreadPoolExecutor() as operators:  # two at the same time
        list(operators.map(lambda _: node.ndp("release"), range(2)))
    assert sessions(node) == []
    node.ndp("resume")
    eventually(lambda: [each["eventSets"] for each in sessions(node)] == [1, 1], "both watch again", pause=0.1)
    # An event set is made before its GPUs are registered. Another GPU, because these XIDs may come after the clear.
    eventually(lambda: node.xid(2, 61) or all(each.reasons(node.uuid(2)) for each in plugins), "both hear", pause=0.1)
    node.xid(1, 61)
    for plugin in plugins:
        plugin.until_unhealthy(node.uuid(1), "Xid61")
    node.ndp("health", "clear", "1")
    for plugin in plugins:
        plugin.until_healthy(node.uuid(1))


@needs_real_root
def test_only_root_may_give_commands_and_mistakes_are_told(node):
    plugin = node.serve("pcie-t4", 4)
    (socket,) = (node.kubelet_dir / ".ndp").glob("*.sock")
    assert stat.S_IMODE(socket.stat().st_mode) == 0o600 and stat.S_IMODE(socket.parent.stat().st_mode) == 0o700
    node.dir.chmod(0o755)
    command = [str(BIN / "ndp"), "release", f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"]
    done = subprocess.run(["setpriv", "--reuid=65534", "--clear-groups", "--inh-caps=-all", *command],
                          capture_output=True, text=True, check=False)
    assert done.returncode == 1 and "root" in done.stderr, done.stderr
    assert "17" in node.ndp("health", "clear", "17", ok=False)
    assert "soon" in node.ndp("release", "--for", "soon", ok=False)
    assert plugin.stop() == 0
    node.ndp("status", ok=False)


def test_a_command_that_changes_nothing_says_so(node):
    plugin = node.serve("pcie-t4", 4, config=LASTING)
    nothing = "nothing has changed: "
    node.ndp("health", "fence", "1", "--reason=RMA")
    node.wait_for(allocatable=3)
    assert node.ndp("health", "unfence", "0") == f"{nothing}{node.uuid(0)} is not fenced; GPU 1 is\n"
    assert node.ndp("health", "clear", "1").startswith(f"{nothing}{node.uuid(1)} has no fault")
    assert node.ndp("health", "unfence", "1") == f"unfenced {node.uuid(1)}\n"
    assert node.ndp("health", "clear", "all").startswith(f"{nothing}no GPU has a fault")
    node.await_events()
    node.xid(2, 48)
    plugin.until_unhealthy(node.uuid(2), "Xid48")
    node.sim("set --gpu 2 --recovery-action 0")
    assert node.ndp("health", "clear", "all") == f"cleared {node.uuid(2)}\n"
    for command, done in [("release", "released the driver; "), ("resume", "reopened the driver\n")]:
        assert node.ndp(command).startswith(done)
        assert node.ndp(command).startswith(nothing)
