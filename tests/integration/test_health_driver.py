"""The driver goes, comes back, or is replaced."""

import pytest

from support.sim.node import LIMIT_S, eventually, quick

MOUNTINFO = "36 35 0:50 / / rw,relatime - overlay overlay rw\n"


@pytest.mark.long
def test_a_driver_that_goes_takes_every_device_with_it_until_it_is_back(node):
    node.up("dgx-h100", "--gpus", "4")
    node.start_kubelet()
    # As in a container. The driver is mounted from the host, so it cannot go stale, and nothing ends the program.
    (node.dir / "root/proc/self").mkdir(parents=True)
    (node.dir / "root/proc/self/mountinfo").write_text(MOUNTINFO)
    plugin = node.start_plugin(config=quick(grace="1h"))
    node.wait_for(capacity=4, allocatable=4)
    node.await_events()
    node.sim("driver gone")
    eventually(lambda: plugin.conditions(reason="DriverUnavailable", blocks=False), "a warning at first")
    node.sim("driver back")
    eventually(lambda: not plugin.conditions(reason="DriverUnavailable"), "it is over")
    assert len(node.lists()) == 1, "within the grace period the kubelet does not hear of it"

    node.write_config(quick(watchdog="1s"))
    eventually(lambda: plugin.status()["settings"]["health.grace"]["value"] == "300ms", "the grace period is short")
    for status, trouble, end in [
            (1, "", ""),
            # A new session is refused for a while.
            (9, "function --function nvmlInitWithFlags --error unknown",
             "function --function nvmlInitWithFlags --ok"),
            (9, "function --function nvmlShutdown --hang", "function --function nvmlShutdown --ok")]:
        if trouble:
            node.sim(trouble)
        node.sim("driver gone", "--status", str(status))
        node.wait_for(capacity=4, allocatable=0)
        eventually(lambda: plugin.conditions(reason="DriverUnavailable", blocks=True), "the driver is to blame")
        assert plugin.get("/livez")[0] == 200 and plugin.get("/readyz")[0] == 200
        eventually(lambda: plugin.metric("ndp_driver_up") == 0, "the dead session is closed")
        node.sim("driver back")
        if end:
            node.sim(end)
        node.wait_for(capacity=4, allocatable=4)
    # One more new session follows if the device nodes came while this one was opened.
    eventually(lambda: plugin.metric("ndp_driver_up") == 1, "a session is open")
    node.until_heard(2)


@pytest.mark.parametrize(("function", "trouble"), [
    ("nvmlDeviceGetName --gpu 0", "driver gone"), ("nvmlDeviceGetName --gpu 0", "gpu --gpu 0 --state lost"),
    ("nvmlSystemGetNVMLVersion", "driver gone")])
def test_what_is_only_half_read_changes_no_label(node, function, trouble):
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "1g.10gb*7")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", f"--agent-dir={node.dir}/agent")
    labels = eventually(lambda: plugin.status()["labels"], "there are labels")
    node.ndp("release")
    name = function.split()[0]
    calls = node.calls()[name]
    node.sim(f"function --function {function} --hang")
    node.ndp("resume")
    eventually(lambda: node.calls()[name] > calls, "the scan has begun")
    node.sim(trouble)
    node.sim(f"function --function {function} --ok")
    eventually(lambda: plugin.conditions(reason="DriverUnavailable") or plugin.conditions(reason="GpuLost"),
               "the scan has ended")
    assert plugin.status()["labels"] == labels


def test_a_replaced_driver_is_loaded(node):
    """After an upgrade, and if a driver container has put another file in the place of the old one."""
    plugin = node.serve("pcie-t4", 4, config=quick())
    link = next((node.dir / "root/usr/lib").glob("*-linux-gnu/libnvidia-ml.so.1"))

    def until_in_use():
        inode = str(link.stat().st_ino)
        maps = f"/proc/{plugin.process.pid}/maps"
        eventually(lambda: {line.split()[4] for line in open(maps) if "libnvidia-ml" in line} == {inode},
                   "the new library, and no other, is loaded")
        node.wait_for(capacity=4, allocatable=4)

    node.sim("driver upgrade --version 575.57.08")
    until_in_use()
    eventually(lambda: plugin.status()["driver"]["version"] == "575.57.08", "the new version is shown")
    library = link.resolve()
    (library.parent / "new").write_bytes(library.read_bytes())
    (library.parent / "new").rename(library)
    until_in_use()
    node.until_heard(0)


def test_an_outdated_driver_in_the_container_ends_the_program(node):
    """A runtime has put the driver there when the container was made, so only a new container gets the present one."""
    node.up("pcie-t4")
    node.start_kubelet()
    (node.dir / "root/proc/self").mkdir(parents=True)
    (node.dir / "root/proc/self/mountinfo").write_text(MOUNTINFO + "37 36 0:51 / /dev rw,nosuid - tmpfs tmpfs rw\n")
    library = next((node.dir / "root/usr/lib").glob("*-linux-gnu/libnvidia-ml.so.1"))
    env = {"LD_LIBRARY_PATH": str(library.parent), "NVIDIA_VISIBLE_DEVICES": "all"}
    option = "--exit-on-stale-injection"

    plugin = node.start_plugin("--driver-root-ctr-path=/", config=quick(), env=env)
    eventually(lambda: plugin.status()["gpus"], "the GPUs are found")
    node.sim("driver gone")
    assert plugin.process.wait(LIMIT_S) == 1
    assert any(" E " in line and option in line for line in plugin.log().splitlines())

    node.sim("driver back")
    plugin = node.start_plugin("--driver-root-ctr-path=/", f"{option}=false", config=quick(), env=env)
    eventually(lambda: plugin.status()["gpus"], "the GPUs are found")
    node.sim("driver gone")
    eventually(lambda: plugin.conditions(reason="DriverUnavailable", blocks=True), "the grace period is over")
    node.sim("driver back")
    eventually(lambda: not plugin.conditions(reason="DriverUnavailable"), "it goes on with the same driver")
