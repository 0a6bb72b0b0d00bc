"""Systems that are not a plain server with NVML: what the kubelet is offered, and what a container gets."""

import os

import pytest

from support.sim.node import GPU, eventually

CDI = "k8s.device-plugin.nvidia.com/gpu="
EVERY_STRATEGY = ["envvar", "cdi-annotations", "cdi-cri"]
DEBIAN, RED_HAT = f"/usr/lib/{os.uname().machine}-linux-gnu", "/usr/lib64"


def use(*strategies):
    return {"flags": {"plugin": {"deviceListStrategy": list(strategies)}}}


def check_names(node, response, ids):
    """The names of both CDI strategies are those of the ids, and are in the file."""
    assert response["cdiDevices"] == [CDI + name for name in ids]
    assert list(response["annotations"].values()) == [",".join(response["cdiDevices"])]
    assert set(ids) <= {device["name"] for device in node.cdi()["devices"]}


def until_given(node, id, key):
    """The answer for a device, as soon as it has this."""

    def answer():
        response = node.do("raw-allocate", resource=GPU, devices=[id])["response"]
        return response[key] and response

    return eventually(answer, f"containers get {key}")


def container_paths(node):
    """The container paths of the files that all devices share."""
    return [mount["containerPath"] for mount in node.cdi()["containerEdits"]["mounts"]]


def device_nodes(node):
    return [each["path"] for device in node.cdi()["devices"] for each in device["containerEdits"]["deviceNodes"]]


def test_a_tegra_is_one_device_from_its_csv_files(node):
    node.up("jetson")
    csv = node.dir / "root/etc/nvidia-container-runtime"
    csv.rename(node.dir / "away")
    node.start_kubelet()
    plugin = node.start_plugin("--rescan-interval=100ms", config=use("cdi-cri"))
    node.wait_for(capacity=1, allocatable=0)
    assert "csv" in plugin.until_unhealthy("tegra")["message"].lower()
    (node.dir / "away").rename(csv)
    node.wait_for(capacity=1, allocatable=1)
    plugin.stop()

    plugin = node.start_plugin(config=use(*EVERY_STRATEGY))
    eventually(lambda: plugin.status()["resources"][0]["registration"]["registered"], "it is registered again")
    node.wait_for(capacity=1, allocatable=1)
    assert plugin.status()["driver"]["platform"] == "tegra"
    response = node.allocate(1)["response"]
    assert response["envs"]["NVIDIA_VISIBLE_DEVICES"] == "tegra"
    check_names(node, response, ["tegra"])
    assert "/dev/nvhost-ctrl-gpu" in device_nodes(node)
    assert "/usr/lib/aarch64-linux-gnu/nvidia/libcuda.so.1.1" in container_paths(node)


def test_wsl_is_one_device_for_all_gpus(node):
    node.up("wsl")
    node.start_kubelet()
    plugin = node.start_plugin("--pass-device-specs", config=use("driver-mounts"))
    node.wait_for(capacity=1, allocatable=0)  # only a runtime can bring this driver
    assert "envvar" in plugin.until_unhealthy("all")["message"]
    node.write_config(use("auto"))
    node.wait_for(capacity=1, allocatable=1)
    assert plugin.status()["deviceList"]["strategy"] == "envvar"
    node.write_config(use(*EVERY_STRATEGY))
    response = until_given(node, "all", "cdiDevices")
    assert plugin.status()["driver"]["platform"] == "wsl"
    assert response["envs"]["NVIDIA_VISIBLE_DEVICES"] == "all"
    assert [spec["containerPath"] for spec in response["devices"]] == ["/dev/dxg"]
    check_names(node, response, ["all"])
    assert device_nodes(node) == ["/dev/dxg"]
    assert any(path.endswith("/libcuda.so.1.1") for path in container_paths(node))


@pytest.mark.parametrize(("profile", "count", "root", "dev_root"), [
    ("driver-container", 4, "/run/nvidia/driver", "/run/nvidia/driver"),
    ("gke", 2, "/home/kubernetes/bin/nvidia", "")])
def test_a_driver_below_another_root(node, profile, count, root, dev_root):
    """Containers get it at the usual places, by CDI and by mounts."""
    node.up(profile)
    node.start_kubelet()
    node.start_plugin("--pass-device-specs", f"--driver-root={root}", f"--dev-root={dev_root or '/'}",
                      driver_root=root[1:], config=use(*EVERY_STRATEGY))
    node.wait_for(capacity=count, allocatable=count)
    response = node.allocate(1)["response"]
    check_names(node, response, response["envs"]["NVIDIA_VISIBLE_DEVICES"].split(","))
    assert {each["hostPath"].removesuffix(each["containerPath"]) for each in response["devices"]} == {dev_root}
    spec = node.cdi()
    for edits in [spec["containerEdits"], *(device["containerEdits"] for device in spec["devices"])]:
        for mount in edits.get("mounts", []):
            if mount["hostPath"] == "/dev/null":
                continue
            assert mount["hostPath"].startswith(f"{root}/") and not mount["containerPath"].startswith(root), mount
        for each in edits.get("deviceNodes", []):
            assert each["hostPath"] == dev_root + each["path"], each
    assert any("/libcuda.so." in path for path in container_paths(node))

    node.write_config(use("driver-mounts"))
    mounts = {mount["containerPath"]: mount["hostPath"] for mount in until_given(node, node.uuid(0), "mounts")["mounts"]}
    assert {f"{DEBIAN}/libcuda.so.1", f"{RED_HAT}/libcuda.so.1", "/usr/bin/nvidia-smi"} <= set(mounts)
    # A runtime makes a directory if the host has nothing at a path.
    for own in "/usr/local/nvidia", "/etc/nvidia/nvidia-application-profiles-rc.d/20-ndp.conf":
        assert mounts.pop(own) in map(str, node.kubelet_dir.rglob(".ndp-cuda-links-v1"))
    assert mounts.pop("/usr/lib/ndp/gke", None) == (f"{root}/" if profile == "gke" else None)
    assert all(path.startswith(f"{root}/") and (node.root / path[1:]).is_file() for path in mounts.values())


def test_a_driver_without_gpus_is_well(node):
    """All may be passed through to virtual machines. One that is given back is offered."""
    node.up("pcie-t4", "--gpus", "1")
    node.sim("gpu --gpu 0 --remove")
    node.start_kubelet()
    plugin = node.start_plugin("--rescan-interval=100ms", config=use("cdi-cri"))
    eventually(lambda: plugin.get("/readyz")[0] == 200, "ready")
    assert plugin.metric("ndp_driver_up") == 1 and "error" not in plugin.status()["driver"]
    assert node.cdi() is None and node.resources() == {}
    node.sim("gpu --gpu 0 --add")
    node.wait_for(capacity=1, allocatable=1)
    assert len(node.cdi()["devices"]) == 1


def test_thor_and_a_discrete_gpu_are_shown_as_the_kubelet_has_them(node, tmp_path):
    (tmp_path / "igx.yaml").write_text("""platform: tegra
driver: 580.00.01
cuda: "13.0"
gpus:
- {name: NVIDIA Thor, memoryMiB: 125772, computeCapability: "11.0", pci: ["01:00"]}
- {name: NVIDIA RTX PRO 6000, memoryMiB: 97887, computeCapability: "12.0", pci: ["02:00"]}
""")
    plugin = node.serve(str(tmp_path / "igx.yaml"), 1)
    assert plugin.status()["summary"].startswith("2 GPUs, 2 healthy, 2 free. They are advertised as one device.")
    plugin.stop()
    node.start_plugin("--device-discovery-strategy=nvml")
    node.wait_for(capacity=2, allocatable=2)
