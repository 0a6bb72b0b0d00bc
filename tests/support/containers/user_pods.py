"""Pods that do not run as root, with three kinds of images, and whose libcuda they load."""

import os
import pathlib
import stat
import subprocess

from support.containers import image
from support.containers.node import main_container
from support.sim.node import GPU

COMPAT = "usr/local/cuda/compat"
PLAIN, CUDA, OLD_CUDA = image.NAME, "ndp.test/cuda:latest", "ndp.test/old-cuda:latest"


def make_libcuda(file):
    subprocess.run(["cc", "-xc", "-", "-shared", "-Wl,-soname,libcuda.so.1", "-o", file], input=b"int cuda;",
                   check=True)


def load_images(machine):
    """One like nvidia/cuda, and one like vLLM 0.9, which has its own libcuda in the loader's cache."""
    folder = machine.dir / "images"
    (folder / COMPAT).mkdir(parents=True)
    (folder / "etc").mkdir()
    library = f"{COMPAT}/libcuda.so.1"
    make_libcuda(folder / library)
    subprocess.run(["ldconfig", "-X", "-r", folder, f"/{COMPAT}"], check=True)
    for name, files, path in [(CUDA, [library], "/usr/local/nvidia/lib:/usr/local/nvidia/lib64"),
                              (OLD_CUDA, [library, "etc/ld.so.cache"], "/usr/local/cuda/lib64")]:
        machine.load_image(image.make(folder, name, {each: (folder / each).read_bytes() for each in files},
                                      ("NVIDIA_VISIBLE_DEVICES=all", f"LD_LIBRARY_PATH={path}")))


def start_pod(node, name, env=()):
    main = main_container({GPU: 1}, image=name, env=list(env),
                          securityContext={"runAsUser": 1000, "allowPrivilegeEscalation": False})
    return node.pod("user", containers=[main])


def libcuda_of(node, pod, root):
    """Whose libcuda a program in the pod loads."""
    script = "id -u; busybox realpath $(load libcuda.so.1) 2>&1; true"
    said = node.run_in(pod.running(), "/bin/sh", "-c", script).split()
    assert said[0] == "1000"
    if said[1:] == [f"/{COMPAT}/libcuda.so.1"]:
        return "the image's"
    loaded = pathlib.Path(f"{pod.view().root}{said[1]}")
    is_nodes = len(said) == 2 and any(os.path.samefile(loaded, each) for each in root.rglob("libcuda.so.*.*"))
    return "the node's" if is_nodes else "none"


def check_pod(node, pod, root):
    assert libcuda_of(node, pod, root) == "the node's"
    view = pod.view()
    gpus = [path for path in view.nodes if path.removeprefix("/dev/nvidia").isdigit()]
    needed = [path for path in ["/dev/dxg", "/dev/nvhost-gpu"] if (root / path[1:]).exists()]
    assert len(gpus) == (0 if needed else 1)
    for path in needed or [*gpus, "/dev/nvidiactl", "/dev/nvidia-uvm"]:
        found = os.stat(f"{view.root}{path}")
        assert stat.S_ISCHR(found.st_mode) and (found.st_mode & 0o006 == 0o006 or found.st_gid in view.groups), path
