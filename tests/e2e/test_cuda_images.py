"""Strategy driver-mounts with NVIDIA's real libcuda, in containers that are set up like the nvidia/cuda images."""

import os
import shutil
import subprocess

from support import realdriver
from support.containers.node import main_container
from support.sim.node import GPU, Node

COMPAT = "/usr/local/cuda/compat"
LIBRARY_PATH = ["/usr/local/nvidia/lib", "/usr/local/nvidia/lib64"]


def image_files(folder):
    """libcuda 535 in the loader's cache, as after `RUN ldconfig /usr/local/cuda/compat`."""
    compat = folder / COMPAT.lstrip("/")
    compat.mkdir(parents=True)
    (folder / "etc").mkdir()
    shutil.copy(realdriver.root("535") / realdriver.LIBRARIES / "libcuda.so.1", compat)
    subprocess.run(["ldconfig", "-X", "-r", folder, COMPAT], check=True)
    return {COMPAT: compat, "/etc/ld.so.cache": folder / "etc/ld.so.cache"}


def cuda_pod(node, volumes):
    """`volumes`: container path to host path. All are read-only."""
    mounts = [{"name": f"v{i}", "mountPath": path, "readOnly": True} for i, path in enumerate(volumes)]
    main = main_container({GPU: 1}, volumeMounts=mounts,
                          env=[{"name": "LD_LIBRARY_PATH", "value": ":".join(LIBRARY_PATH)}],
                          securityContext={"runAsUser": 1000, "readOnlyRootFilesystem": True})
    return node.pod("cuda", containers=[main], volumes=[
        {"name": f"v{i}", "hostPath": {"path": str(path)}} for i, path in enumerate(volumes.values())])


def test_the_libcuda_of_the_node_wins_and_pods_keep_their_own_volumes(node):
    debian = Node(node.dir / "debian")
    debian.up()
    realdriver.install(debian, "550")
    node.plugin("--device-list-strategy=driver-mounts", roots=[f"--driver-root={debian.root}"],
                driver_root=str(debian.root))
    own = node.dir / "own"
    own.mkdir()
    (own / "mine").touch()
    pod = cuda_pod(node, image_files(node.dir / "cuda-image"))
    with_volume = {path: cuda_pod(node, {path: own}) for path in ["/usr/local/nvidia", "/usr/local/nvidia/lib64"]}

    pod.running()
    assert node.run_in(pod, "/bin/sh", "-c", "LD_LIBRARY_PATH= load libcuda.so.1").strip() == f"{COMPAT}/libcuda.so.1"
    loaded = node.run_in(pod, "/bin/load", "libcuda.so.1").strip()
    real = node.run_in(pod, "/bin/busybox", "realpath", loaded).strip()
    assert pod.view().mounts[real].endswith(f"/libcuda.so.{realdriver.version('550')}")
    # The driver check of these images asks for these two things.
    assert os.path.dirname(loaded) in LIBRARY_PATH and "/dev/nvidiactl" in pod.view().nodes

    for path, other in with_volume.items():
        assert os.listdir(f"{other.running().view().root}{path}") == ["mine"]
