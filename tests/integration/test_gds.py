"""With GPUDirect Storage, containers get udev's database, but not the rest of /run/udev."""

import base64
import json
import shutil

import pytest

from support.sim.dra import field
from support.sim.node import GPU, eventually
from support.sim.node_kinds import KINDS
from support.sim.pods import Instance, edits_of

UDEV, DATABASE = "/run/udev", "/run/udev/data"


def up(node):
    KINDS["kubeadm with a hardened toolkit"].up(node)
    node.add_device("/dev/nvidia-fs0", 499, 0)
    (node.root / DATABASE[1:]).mkdir(parents=True)
    (node.root / UDEV[1:] / "control").touch()


def start(node, api, strategy):
    return Instance(node, api, f"--device-list-strategy={strategy}", "--gds-enabled")


def mounts_of_udev(node, answer):
    return [(each["hostPath"], each["containerPath"]) for each in edits_of(node, answer)["mounts"]
            if each["hostPath"].startswith(UDEV)]


@pytest.mark.parametrize(("api", "strategy"), [("device-plugin", "cdi-cri"), ("device-plugin", "cdi-mounts"),
                                               ("dra", "auto")])
def test_with_cdi_an_older_pod_gets_only_the_database_when_its_container_restarts(node, api, strategy):
    up(node)
    ndp = start(node, api, strategy).serve(4)
    answer = ndp.admit("old", "gpu-0")
    assert mounts_of_udev(node, answer) == [(DATABASE, DATABASE)]
    ndp.plugin.stop()
    for file in (node.dir / "cdi").glob("k8s.*"):  # as 0.14 has left them
        file.write_text(file.read_text().replace(DATABASE, UDEV))
    assert mounts_of_udev(node, answer) == [(UDEV, UDEV)]

    ndp = start(node, api, strategy).serve(4)
    eventually(lambda: mounts_of_udev(node, answer) == [(DATABASE, DATABASE)], "the CDI file is rewritten")
    assert not ndp.plugin.conditions(reason="OutdatedAllocation")


@pytest.mark.parametrize("has_udev", [True, False])
def test_a_stored_answer_that_mounts_all_of_udev_is_valid_while_the_directory_exists(node, has_udev):
    def encoded(path):
        read_only = bytes([3 << 3, 1])
        return field(2, field(1, path) + field(2, path) + read_only)

    up(node)
    ndp = start(node, "device-plugin", "driver-mounts").serve(4)
    assert mounts_of_udev(node, ndp.admit("old", "gpu-0")) == [(DATABASE, DATABASE)]
    ndp.plugin.stop()
    node.do("stop")
    checkpoint = node.kubelet_dir / "kubelet_internal_checkpoint"
    content = json.loads(checkpoint.read_text())
    (entry,) = content["Data"]["PodDeviceEntries"]
    stored = base64.b64decode(entry["AllocResp"])
    assert encoded(DATABASE) in stored
    entry["AllocResp"] = base64.b64encode(stored.replace(encoded(DATABASE), encoded(UDEV))).decode()  # that of 0.14
    checkpoint.write_text(json.dumps(content))
    if not has_udev:
        shutil.rmtree(node.root / UDEV[1:])
    node.do("start")

    ndp = start(node, "device-plugin", "driver-mounts").serve(4 if has_udev else 3)
    if has_udev:
        assert not ndp.plugin.conditions(reason="OutdatedAllocation")
        assert node.ask("allocate", resource=GPU, count=1, pod="old")["ok"]
    else:
        assert ndp.plugin.conditions(f"no longer has {UDEV}", reason="OutdatedAllocation")
