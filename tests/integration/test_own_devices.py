"""NDP_VISIBLE_DEVICES and the graphics profile have all GPUs of a container, or are absent."""

import os

import pytest

from support.sim.node import GPU, eventually
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance, edits_of

PLAIN = KINDS["kubeadm without the toolkit"]
AUTO = "--device-list-strategy=auto"


def mounted(node, edits, part):
    return [node.kubelet_dir / each["hostPath"].split("/", 5)[5] for each in edits["mounts"]
            if part in each["containerPath"]]


def seen(node, *answers):
    """The UUIDs in the variable, the text of the profiles, and the GPUs whose device nodes the container has."""
    edits = edits_of(node, *answers)
    variable = dict(each.split("=", 1) for each in edits["env"]).get("NDP_VISIBLE_DEVICES")
    nodes = {each["path"] for each in edits["deviceNodes"]}
    return (variable and set(variable.split(",")), [each.read_text() for each in mounted(node, edits, "profiles-rc.d")],
            [gpu for gpu in node.gpus() if f"/dev/nvidia{gpu['minor']}" in nodes])


@pytest.mark.parametrize("api", APIS)
def test_the_variable_has_all_gpus_and_the_profile_is_for_one(node, api):
    PLAIN.up(node)
    ndp = Instance(node, api, AUTO).serve(4)
    pair = ndp.admit("pod-a", "gpu-0", "gpu-1")
    uuids, profiles, (first, second) = seen(node, pair)
    assert (uuids, profiles) == ({first["uuid"], second["uuid"]}, [])
    ndp.end("pod-a")
    uuids, (profile,), (gpu,) = seen(node, ndp.admit("b", "gpu-2"))
    assert uuids == {gpu["uuid"]}
    assert f'"EGLVisibleDGPUDevices", {1 << gpu["minor"]:#x}]' in profile


def test_a_container_with_two_claims_gets_neither(node):
    PLAIN.up(node)
    ndp = Instance(node, "dra").serve(4)
    assert seen(node, ndp.admit("a", "gpu-0"), ndp.admit("b", "gpu-1"))[:2] == (None, [])


@pytest.mark.parametrize("strategy", ["single", "mixed"])
def test_mig_devices_are_named_unless_a_container_can_have_two_resources(node, strategy):
    node.up("dgx-h100", "--gpus", "1" if strategy == "single" else "2")
    node.partition(0, "3g.40gb")
    PLAIN.install(node.root)
    Instance(node, "device-plugin", AUTO, f"--mig-strategy={strategy}")
    node.wait_for(GPU, allocatable=1)
    given = node.allocate(1)
    assert seen(node, given["response"])[:2] == (set(given["devices"]) if strategy == "single" else None, [])


def test_an_older_pod_loses_the_libcuda_of_its_image_when_the_driver_is_new_enough(node):
    PLAIN.up(node)
    ndp = Instance(node, "device-plugin", AUTO, "--rescan-interval=200ms").serve(4)
    (links,) = mounted(node, edits_of(node, ndp.admit("a", "gpu-0")), "/usr/local/nvidia")
    assert os.readlink(links / "lib") == "/usr/local/cuda-13/compat"
    node.sim("driver upgrade --version 590.48.01")
    eventually(lambda: os.readlink(links / "lib") == "lib64", "the link leads to the node's libcuda")
