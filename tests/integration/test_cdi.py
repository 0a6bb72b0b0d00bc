"""CDI in the running plugin: the files follow the offered devices, and problems do not end the program."""

import fcntl
import json
import os
import shutil

from support.sim.node import GPU, eventually
from support.sim.pods import edits_of

VENDOR = "k8s.device-plugin.nvidia.com"
CDI_ONLY = "--device-list-strategy=cdi-cri"
QUICK = "--rescan-interval=200ms"


def answer(node):
    """For the first GPU, without a pod that holds it; {} while no plugin answers."""
    return node.ask("raw-allocate", resource=GPU, devices=[node.uuid(0)]).get("response", {})


def names(node):
    return answer(node).get("cdiDevices", [])


def replace_by_file(folder):
    """The plugin can make the directory again between the two steps."""
    eventually(lambda: shutil.rmtree(folder) or folder.write_text("in the way"), "a file is in its place")


def test_a_folder_that_cannot_be_written_costs_devices_only_if_nothing_else_hands_them_out(node):
    folder = node.dir / "cdi"
    folder.write_text("a file in its place")
    node.up("pcie-t4")
    node.start_kubelet()
    plugin = node.start_plugin(QUICK, config={"flags": {"plugin": {"deviceListStrategy": ["cdi-cri"]}}})
    node.wait_for(capacity=4, allocatable=0)
    plugin.until_unhealthy(node.uuid(0), str(folder))
    folder.unlink()
    node.wait_for(capacity=4, allocatable=4)
    assert len(node.cdi()["devices"]) == 4

    node.write_config({"flags": {"plugin": {"deviceListStrategy": ["envvar", "cdi-cri", "cdi-annotations"]}}})
    eventually(lambda: answer(node).get("annotations") and names(node), "the new file is in use")
    replace_by_file(folder)
    eventually(lambda: not names(node), "no runtime could resolve the names")
    assert answer(node)["envs"] == {"NVIDIA_VISIBLE_DEVICES": node.uuid(0), "NDP_VISIBLE_DEVICES": node.uuid(0)}
    assert answer(node)["annotations"] == {}
    assert plugin.conditions(str(folder), blocks=False) and node.unhealthy() == set()
    folder.unlink()
    eventually(lambda: names(node), "they are back")


def test_files_of_others_and_files_that_are_deleted(node):
    folder = node.dir / "cdi"
    folder.mkdir()
    foreign = '{"cdiVersion": "0.5.0", "kind": "example.org/gpu", "devices": []}'
    node.cdi_file().write_text(foreign)  # another vendor's, with our file name
    node.up("pcie-t4")
    node.start_kubelet()
    plugin = node.start_plugin(CDI_ONLY, QUICK)
    node.wait_for(capacity=4, allocatable=0)
    plugin.until_unhealthy(node.uuid(0), str(node.cdi_file()))
    assert node.cdi_file().read_text() == foreign
    node.cdi_file().unlink()
    node.wait_for(capacity=4, allocatable=4)

    # Runtimes refuse a name that two files define.
    written = node.cdi()
    copy = folder / "copy-of-one.json"
    copy.write_text(json.dumps(written | {"devices": [each for each in written["devices"] if each["name"] == node.uuid(2)]}))
    plugin.until_unhealthy(node.uuid(2), str(copy))
    node.wait_for(capacity=4, allocatable=3)
    copy.unlink()
    node.wait_for(capacity=4, allocatable=4)

    folder.rename(node.dir / "away")
    assert eventually(node.cdi, "the file is written again") == written
    # It is not written if nothing has changed. Containers that restart need it while no plugin runs.
    inode = node.cdi_file().stat().st_ino
    assert plugin.stop() == 0
    plugin = node.start_plugin(CDI_ONLY)
    eventually(lambda: plugin.get("/readyz")[0] == 200, "ready")
    assert node.cdi_file().stat().st_ino == inode


def test_new_devices_wait_for_their_entries_on_disk(node):
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "3g.40gb*2")
    node.start_kubelet()
    folder = node.dir / "cdi"
    folder.mkdir()
    lock = os.open(folder, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)  # as another instance that hangs while it writes
    plugin = node.start_plugin(CDI_ONLY, QUICK, "--mig-strategy=mixed")
    node.wait_for("nvidia.com/mig-3g.40gb", capacity=2, allocatable=2)
    os.close(lock)

    replace_by_file(folder)
    node.sim("mig --gpu 0 --profiles 1g.10gb*6")
    new = {mig["uuid"] for mig in node.gpus()[0]["mig"]}
    small = "nvidia.com/mig-1g.10gb"
    node.wait_for(small, capacity=6, allocatable=0)
    plugin.until_unhealthy(min(new), str(folder))
    folder.unlink()
    node.wait_for(small, capacity=6, allocatable=6)
    assert {device["name"] for device in node.cdi()["devices"]} >= new
    first = next(entry for entry in node.lists(small) if entry["healthy"])
    assert first["healthy"] == 6, "none was offered before"


def test_two_instances_with_different_names_keep_each_others_entries(node):
    """An update of --device-id-strategy or of a class, or its rollback, while both serve."""
    node.up("pcie-t4")
    node.add_device("/dev/gdrdrv", 235, 0)
    node.start_kubelet()
    node.start_plugin(CDI_ONLY, "--gdrcopy-enabled")
    node.wait_for(capacity=4, allocatable=4)
    kept = node.cdi_file("gdrcopy").stat().st_ino
    second = node.start_plugin(CDI_ONLY, "--device-id-strategy=index")
    eventually(lambda: f"{VENDOR}/gpu=0" in names(node), "the second instance answers")
    both = {node.uuid(gpu) for gpu in range(4)} | {"0", "1", "2", "3"}
    eventually(lambda: {device["name"] for device in node.cdi()["devices"]} == both, "the file has the names of both")
    second.kill()
    eventually(lambda: f"{VENDOR}/gpu={node.uuid(0)}" in names(node), "the first instance answers")
    assert node.uuid(0) in {device["name"] for device in node.cdi()["devices"]}
    assert node.cdi_file("gdrcopy").stat().st_ino == kept


def test_devices_that_come_late_are_handed_out(node):
    """An IMEX channel, GPUDirect Storage, InfiniBand and GDRCopy."""
    imex = {"imex": {"channelIDs": [0]}}
    node.up("pcie-t4")
    node.start_kubelet()
    plugin = node.start_plugin("--device-list-strategy=envvar,cdi-cri", "--gds-enabled", "--mofed-enabled",
                               "--gdrcopy-enabled", QUICK, config=imex)
    node.wait_for(capacity=4, allocatable=4)
    assert len(names(node)) == 1
    assert plugin.conditions(reason="ImexChannelMissing", blocks=False)
    imex["imex"]["required"] = True
    node.write_config(imex)
    eventually(lambda: plugin.conditions("channel0 is missing", reason="ConfigInvalid"), "the file is refused")
    node.wait_for(capacity=4, allocatable=4)

    node.add_device("/dev/gdrdrv", 235, 0)
    node.add_device("/dev/nvidia-fs0", 499, 0)
    node.add_device("/dev/infiniband/uverbs0", 231, 192)
    node.add_device("/dev/nvidia-caps-imex-channels/channel0", 237, 0)
    eventually(lambda: not plugin.conditions("channel0"), "the file is accepted")
    node.wait_for(capacity=4, allocatable=4)
    late = {f"{VENDOR}/{name}" for name in ("gds=all", "mofed=all", "gdrcopy=all", "imex-channel=0")}
    eventually(lambda: late < set(names(node)), "all are handed out")
    envs = {f"NVIDIA_{name}": "enabled" for name in ("GDS", "MOFED", "GDRCOPY")}
    assert answer(node)["envs"] == envs | {"NVIDIA_VISIBLE_DEVICES": node.uuid(0), "NVIDIA_IMEX_CHANNELS": "0",
                                           "NDP_VISIBLE_DEVICES": node.uuid(0)}


def test_each_mount_that_nvidias_runtime_takes_for_a_device_names_a_gpu(node):
    """Toolkits up to 1.20.1 refuse a container with any other name, such as `void`."""
    folder = "/var/run/nvidia-container-devices/"
    node.up("pcie-t4")
    node.add_device("/dev/gdrdrv", 235, 0)
    node.start_kubelet()
    node.start_plugin("--device-list-strategy=volume-mounts,cdi-cri", "--gdrcopy-enabled")
    node.wait_for(allocatable=4)
    assert f"{VENDOR}/gdrcopy=all" in names(node)
    paths = [each["containerPath"] for each in edits_of(node, answer(node))["mounts"]]
    assert [each for each in paths if each.startswith(folder)] == [folder + node.uuid(0)]
