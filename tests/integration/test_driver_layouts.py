"""The simulated driver, moved to where each system keeps it. The plugin gets no hint."""

import json
import os
import pathlib
import subprocess

import pytest

from support.sim.driver_layouts import MULTIARCH, SMI, Files, flatcar, rhel, talos, ubuntu
from support.sim.node import BIN, GPU
from support.sim.node_kinds import CONFIG, KINDS, containerd, put, running, wrapped
from support.sim.pods import APIS, Instance, edits_of


# Each returns the real directory of the libraries, and the nvidia-smi that containers must get.
def debian_tesla(files):
    """Libraries with the version in their SONAME stay in the usual directory."""
    own = files.move(MULTIARCH, f"{MULTIARCH}/nvidia/tesla-470")
    (private,) = files.at(own).glob("libnvidia-gpucomp.so.*")
    private.rename(files.at(MULTIARCH) / private.name)
    for name in ["libcuda.so.1", "libnvidia-ml.so.1"]:
        files.link(f"/etc/alternatives/nvidia--{name}", f"{own}/{name}")
        files.link(f"{MULTIARCH}/{name}", f"/etc/alternatives/nvidia--{name}")
    return own, SMI


def talos_1_12(files):
    return files.move(MULTIARCH, "/usr/local/glibc/usr/lib"), files.move(SMI, "/usr/local/bin/nvidia-smi")


def nixos(files):
    """As nvidia-x11 in NixOS/nixpkgs installs it."""
    own = files.move(MULTIARCH, "/nix/store/a-nvidia-x11/lib")
    for library in files.at(own).iterdir():
        files.link(f"/nix/store/b-graphics-drivers/lib/{library.name}", f"{own}/{library.name}")
    files.link("/run/opengl-driver", "/nix/store/b-graphics-drivers")
    patched = "/nix/store/c-nvidia-x11-bin/bin/nvidia-smi"
    files.at(patched).touch(0o755)
    files.link("/nix/store/d-system-path/bin/nvidia-smi", patched)
    files.link("/nix/store/e-system/sw", "/nix/store/d-system-path")
    files.link("/run/current-system", "/nix/store/e-system")
    return own, files.move(SMI, "/nix/store/c-nvidia-x11-bin/origBin/nvidia-smi")


def output(*args, **env):
    return json.loads(subprocess.check_output([BIN / "ndp", *args], env=os.environ | env, timeout=60))


@pytest.mark.parametrize("layout", [ubuntu, rhel, debian_tesla, flatcar, talos, talos_1_12, nixos])
def test_every_part_finds_the_driver(node, layout):
    node.up("pcie-t4")
    directory, smi = layout(Files(node.root))
    assert "ok       driver library" in node.ndp("doctor", f"--host-root={node.root}", ok=False)

    spec = output("cdi", "generate", "--format=json", f"--driver-root-ctr-path={node.root}",
                  f"--host-root={node.root}", PATH="/usr/local/bin:/usr/bin")
    places = {mount["hostPath"]: mount["containerPath"] for mount in spec["containerEdits"]["mounts"]}
    assert any(path.startswith(f"{directory}/libcuda.so.") for path in places)
    assert places[smi] in (SMI, "/usr/local/bin/nvidia-smi")

    node.start_kubelet()
    node.start_plugin("--device-list-strategy=auto", env={"PATH": "/usr/local/bin:/usr/bin"})
    node.wait_for(capacity=4, allocatable=4)
    answer = node.do("raw-allocate", resource=GPU, devices=[node.uuid(0)])["response"]
    mounts = {mount["containerPath"]: mount["hostPath"] for mount in answer["mounts"]}
    for name in ["libcuda.so.1", "libnvidia-ml.so.1", "libnvidia-ptxjitcompiler.so.1"]:
        assert mounts[f"/usr/lib64/{name}"] == f"{directory}/{name}"
    assert any("libnvidia-gpucomp" in path for path in mounts)
    assert mounts[SMI] == smi


def tripwire(link):
    """Returns a function that tells whether a path lookup has passed the link, which updates its access time."""
    def is_tripped():
        return link.lstat().st_atime != 0

    os.utime(link, (0, 0), follow_symlinks=False)
    link.stat()
    if not is_tripped():
        pytest.skip("the file system records no access times")
    os.utime(link, (0, 0), follow_symlinks=False)
    return is_tripped


@pytest.mark.parametrize(("layout", "api"), [(ubuntu, APIS[0]), (debian_tesla, APIS[1]), (flatcar, APIS[0])])
def test_directories_that_may_be_network_mounts_are_never_entered(node, layout, api):
    KINDS["kubeadm without the toolkit"].up(node)
    files = Files(node.root)
    directory, _ = layout(files)
    cuda = (files.at(directory) / "libnvidia-encode.so.1").read_bytes()
    files.at("/server/lib/libcudart.so.12").write_bytes(
        cuda.replace(b"libnvidia-encode.so.1", b"libcudart.so.12".ljust(len("libnvidia-encode.so.1"), b"\0")))
    mounts = ["/home", "/shared", "/usr/local/lib"]
    for mount in mounts:
        files.link(mount, os.path.relpath("/server", os.path.dirname(mount)))
    files.at("/server/stubs/libnvidia-ml.so").write_bytes((files.at(directory) / "libnvidia-ml.so.1").read_bytes())
    files.ldconfig(f"/shared/lib\n/shared/stubs\n{directory}")
    assert b"/shared/lib/libcudart.so.12" in files.at("/etc/ld.so.cache").read_bytes()
    wires = {mount: tripwire(files.at(mount)) for mount in mounts}
    # ndp looks for the driver's programs in its PATH, and that of the tests can be below /home.
    Instance(node, api, "--device-list-strategy=auto", env={"PATH": "/usr/bin:/bin"}).serve(4).admit("pod", "gpu-0")
    assert [mount for mount, is_tripped in wires.items() if is_tripped()] == []


def test_home_is_not_entered_if_the_libraries_mismatch_the_kernel_module(node):
    node.up("pcie-t4")
    files = Files(node.root)
    nvml = files.at(f"{MULTIARCH}/libnvidia-ml.so.1")
    other = nvml.resolve().rename(nvml.with_name("libnvidia-ml.so.535.230.02"))
    nvml.unlink()
    nvml.symlink_to(other.name)
    files.at("/server").mkdir()
    files.link("/home", "server")
    is_tripped = tripwire(files.at("/home"))
    assert "535.230.02" in node.ndp("doctor", f"--host-root={node.root}", ok=False)
    assert not is_tripped()


@pytest.mark.parametrize(("kind", "gpus", "is_named"), [("GKE with Ubuntu", 2, False),
                                                        ("kubeadm without the toolkit", 4, True)])
def test_the_toolkit_of_gke_is_found_by_the_driver_root_or_the_runtime(node, kind, gpus, is_named):
    toolkit = "/home/kubernetes/bin/nvidia/toolkit"
    KINDS[kind].up(node)
    put(node.root, wrapped(toolkit[1:]) | running("2.1") | {
        CONFIG: containerd(3, nvidia=toolkit if is_named else ""), "sbin/ldconfig": ""})
    ndp = Instance(node, APIS[0], "--device-list-strategy=auto").serve(gpus)
    assert f"{toolkit}/nvidia-ctk" in edits_of(node, ndp.admit("pod", "gpu-0"))["hooks"][0]["args"]


@pytest.mark.parametrize("variable", ["DRIVER_ROOT_CTR_PATH", "CONTAINER_DRIVER_ROOT", "HOST_ROOT"])
def test_inventory_reads_the_variables_of_the_plugin(node, variable):
    node.up("pcie-t4")
    inventory = output("inventory", **{variable: str(node.root)})
    assert pathlib.Path(inventory["library"]).is_relative_to(node.root)
    assert inventory["gpus"][3]["health"]["volatileCorrectedEcc"] == 0
