"""Small images that are laid out as Ubuntu's, and load the stand-in for the kernel module."""

import hashlib
import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import tarfile

from support import ROOT
from support.realnvml.machine import LIBRARIES
from support.sim.node import BIN

PLAIN, CUDA, NDP = "ndp.test/plain:1", "ndp.test/cuda:1", "ndp.test/ndp:1"
APPLETS = ["sh", "sleep", "cat", "ls", "chroot", "timeout", "true", "env", "grep"]
C_LIBRARY = ["libc.so.6", "libm.so.6", "libdl.so.2", "librt.so.1", "libpthread.so.0"]


def make_layer(root: pathlib.Path) -> bytes:
    for folder in "usr/bin", "usr/sbin", "usr/lib", "usr/lib64", "tmp", "run", "var":
        (root / folder).mkdir(parents=True)
    for name in "bin", "sbin", "lib", "lib64":
        (root / name).symlink_to(f"usr/{name}")
    (root / "var/run").symlink_to("/run")
    # The dev build of ndp needs more libraries than the release.
    needed = re.findall(r"(/\S+) \(0x", subprocess.check_output(["ldd", BIN / "ndp"], text=True))
    for path in {*(path for path in needed if not path.startswith("/dev/")),
                 *(f"{LIBRARIES}/{name}" for name in C_LIBRARY), f"/etc/ld.so.conf.d/{LIBRARIES.name}.conf",
                 "/sbin/ldconfig", "/bin/busybox", "/etc/debian_version", "/etc/ld.so.conf", "/etc/ld.so.preload"}:
        (root / path[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(path, root / path[1:])
    for name in APPLETS:
        (root / "bin" / name).symlink_to("busybox")
    subprocess.run(["ldconfig", "-r", root], check=True)
    shutil.copy(BIN / "ndp", root / "usr/bin")
    for name in "nvidia-device-plugin", "mps-control-daemon":
        (root / "usr/bin" / name).symlink_to("ndp")
    layer = subprocess.check_output(["tar", "-cC", root, "."])
    shutil.rmtree(root)
    return layer


def make(folder: pathlib.Path) -> pathlib.Path:
    """One file with all three, as `docker save` writes it. They differ only in their variables and commands."""
    layer = make_layer(folder / "image")
    sleep = ["sleep", "1000000"]
    kinds = {PLAIN: ([], sleep),
             CUDA: (["NVIDIA_VISIBLE_DEVICES=all", "NVIDIA_DRIVER_CAPABILITIES=compute,utility"], sleep),
             NDP: (re.findall(r"ENV (NVIDIA_\S+)", (ROOT / "Dockerfile").read_text()), ["nvidia-device-plugin"])}
    parts, manifest = {"layer.tar": layer}, []
    rootfs = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(layer).hexdigest()]}
    for number, (name, (env, command)) in enumerate(kinds.items()):
        parts[f"{number}.json"] = json.dumps({
            "architecture": {"x86_64": "amd64", "aarch64": "arm64"}[os.uname().machine], "os": "linux",
            "rootfs": rootfs, "config": {"Env": ["PATH=/usr/sbin:/usr/bin", *env], "Entrypoint": command}}).encode()
        manifest.append({"Config": f"{number}.json", "RepoTags": [name], "Layers": ["layer.tar"]})
    with tarfile.open(folder / "images.tar", "w") as tar:
        for name, content in (parts | {"manifest.json": json.dumps(manifest).encode()}).items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            tar.addfile(entry, io.BytesIO(content))
    return folder / "images.tar"
