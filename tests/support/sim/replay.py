"""What must hold for the machine of any recording."""

from support.sim.node import eventually
from support.sim.record import answers, read, replay


def check_replay(node, file):
    """The plugin knows each GPU that answered. If the selftest has passed, pods get each GPU or MIG device."""
    lines = read(file)
    uuids = answers(lines, "nvmlDeviceGetUUID", 1)
    gpus = {uuids[handle] for handle in answers(lines, "nvmlDeviceGetName", 1)}
    assert gpus
    driver_root = replay(node, file)
    node.start_kubelet()
    # A real kernel log may have faults that a reset has repaired.
    plugin = node.start_plugin("--mig-strategy=mixed", driver_root=driver_root, config={"health": {"kernelLog": False}})
    eventually(lambda: gpus <= {gpu["uuid"] for gpu in plugin.status()["gpus"]}, "the plugin knows the GPUs")
    if lines[-1]["exitStatus"] != 0:
        return
    for resource in eventually(lambda: plugin.status()["resources"], "it offers them"):
        count = len(resource["devices"])
        node.wait_for(resource["name"], allocatable=count)
        assert set(node.allocate(count, resource["name"], pod=resource["name"])["devices"]) <= set(uuids.values())
