"""On GKE, pods find what installers put beside the driver below /usr/local/nvidia."""

import pathlib

import pytest

from support.sim.node import eventually
from support.sim.node_kinds import KINDS, NEW, TOOLKIT, put
from support.sim.pods import APIS, Instance, edits_of

COS, UBUNTU = KINDS["GKE with Container-Optimized OS"], KINDS["GKE with Ubuntu"]


def source_of(node, mounts, path):
    """The node's file or link that a container with these mounts has at the path, without following a last link."""
    mount = max((each for each in mounts if pathlib.Path(path).is_relative_to(each["containerPath"])),
                key=lambda each: len(each["containerPath"]))
    source = mount["hostPath"] + path.removeprefix(mount["containerPath"])
    own = source.removeprefix("/var/lib/kubelet/device-plugins/")
    return node.root / source[1:] if own == source else node.kubelet_dir / own


@pytest.mark.parametrize("has_hooks", [False, True], ids=["mounts", "hooks"])
@pytest.mark.parametrize(("kind", "api"), [(COS, APIS[0]), (UBUNTU, APIS[1])], ids=APIS)
def test_a_running_pod_finds_files_that_come_later(node, kind, api, has_hooks):
    def link(name):
        return source_of(node, mounts, f"{directory}/{name}")

    def leads_to_gkes(name):
        return source_of(node, mounts, str(link(name).readlink())) == driver / name

    kind.up(node)
    put(node.root, NEW | (TOOLKIT if has_hooks else {}))
    driver = node.root / kind.driver_root[1:]
    put(driver, {"lib64/libnccl-net.so": ""})
    ndp = Instance(node, api, "--device-list-strategy=auto", "--rescan-interval=200ms").serve(2)
    edits = edits_of(node, ndp.admit("pod", "gpu-0"))
    mounts = edits["mounts"]
    directory = next((word.split("::")[0] for hook in edits["hooks"] for word in hook["args"]
                      if word.endswith("::/usr/local/nvidia")), "/usr/local/nvidia")
    assert leads_to_gkes("lib64/libnccl-net.so")
    (whole,) = [each for each in mounts if each["hostPath"] == f"{kind.driver_root}/"]
    assert whole.get("readOnly") or "ro" in whole["options"]
    if has_hooks:
        assert not list(link("lib64").glob("libcuda.so*")), "it would override the hook's choice"
    else:
        assert str(link("lib64/libcuda.so.1").readlink()) == "/usr/lib64/libcuda.so.1"
        assert str(link("lib").readlink()) == "/usr/local/cuda-13/compat"

    put(driver, {"lib64/libnccl-tuner.so": "", "bin/tool": "", "configs/tuner.textproto": ""})
    eventually(lambda: all(map(leads_to_gkes, ["lib64/libnccl-tuner.so", "bin/tool", "configs"])), "they are linked")
    (driver / "lib64/libnccl-net.so").unlink()
    eventually(lambda: not link("lib64/libnccl-net.so").is_symlink(), "the link is removed")
    assert ndp.plugin.conditions() == []


def test_disabling_the_links_also_leaves_out_the_directory(node):
    COS.up(node)
    ndp = Instance(node, APIS[0], "--device-list-strategy=auto", "--cdi-disable-hooks=update-ldcache").serve(2)
    paths = [each["containerPath"] for each in ndp.admit("pod", "gpu-0")["mounts"]]
    assert paths and not [path for path in paths if path.startswith(("/usr/local", "/usr/lib/ndp"))]


@pytest.mark.parametrize("has_hooks", [False, True], ids=["mounts", "hooks"])
@pytest.mark.parametrize("api", APIS)
def test_no_gke_files_hides_them_from_new_pods_and_leaves_them_to_running_ones(node, api, has_hooks):
    COS.up(node)
    put(node.root, NEW | (TOOLKIT if has_hooks else {}))
    put(node.root / COS.driver_root[1:], {"lib64/libnccl.so.2": ""})
    ndp = Instance(node, api, "--device-list-strategy=auto").serve(2)
    old = edits_of(node, ndp.admit("old", "gpu-0"))["mounts"]
    assert ndp.plugin.stop() == 0

    ndp = Instance(node, api, "--device-list-strategy=auto", "--cdi-feature-flags=no-gke-files").serve(2)
    new = edits_of(node, ndp.admit("new", "gpu-1"))
    assert not [each for each in new["mounts"] if each["containerPath"].startswith("/usr/lib/ndp")]
    assert ("/usr/local/nvidia" in str(new)) != has_hooks
    link = source_of(node, old, ("/usr/lib/ndp" if has_hooks else "/usr/local") + "/nvidia/lib64/libnccl.so.2")
    assert source_of(node, old, str(link.readlink())).exists()
    assert ndp.plugin.conditions() == []
