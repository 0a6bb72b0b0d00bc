"""Imitated images with real clients, and containers of them with what ndp hands out, started directly by runc."""

from __future__ import annotations

import itertools
import json
import os
import pathlib
import re
import shutil
import subprocess

from support import ROOT, realdriver
from support.containers.image import LOADER
from support.containers.node import PROGRAMS
from support.sim.node import Node
from support.sim.node_kinds import CONFIG, KINDS, NEW, containerd, put
from support.sim.pods import Edits, Instance, edits_of

CLIENTS = ROOT / "build/clients"
COMPAT = CLIENTS / "compat/cuda-compat"  # only with micromamba
CRUN = PROGRAMS.parent / "bookworm/usr/bin/crun"  # 1.8
GENERATOR = PROGRAMS.parent / "generator"
LIB = f"usr/lib/{os.uname().machine}-linux-gnu"
BRANCH = "535"
NUMBERS = itertools.count()
# The libraries of a whole driver 575, by the end of their SONAME. An empty one is the driver's version.
WHOLE_DRIVER = {
    "": "nvidia-eglcore nvidia-glcore nvidia-glsi nvidia-glvkspirv nvidia-gpucomp nvidia-gtk2 nvidia-gtk3 "
        "nvidia-pkcs11 nvidia-pkcs11-openssl3 nvidia-present nvidia-rtcore nvidia-tls nvidia-wayland-client",
    "0": "EGL_nvidia GLX_nvidia",
    "1": "cudadebugger nvcuvid nvidia-allocator nvidia-cfg nvidia-encode nvidia-fbc nvidia-ngx nvidia-opencl "
         "nvidia-opticalflow nvidia-ptxjitcompiler nvidia-sandboxutils nvidia-vksc-core nvoptix GLESv1_CM_nvidia",
    "2": "GLESv2_nvidia",
    "4": "nvidia-nvvm"}


def run(*command: str | pathlib.Path, text: str = "") -> str:
    return subprocess.run(command, check=True, text=True, stdout=subprocess.PIPE, input=text).stdout


def copy(source: str | pathlib.Path, target: pathlib.Path) -> None:
    target.parent.mkdir(parents=True, exist_ok=True)
    shutil.copy(source, target)


def make_base(root: pathlib.Path) -> pathlib.Path:
    """Like Debian with Python, ffmpeg, the EGL loader and the linker, but without a compiler in PATH."""
    for folder in "usr/bin", "usr/sbin", "usr/lib", "usr/lib64":
        (root / folder).mkdir(parents=True)
        (root / folder[4:]).symlink_to(folder)
    run("cc", "-xc", "-", "-o", root / "bin/load", text=LOADER)
    shutil.copytree("/usr/lib/python3.11", root / "usr/lib/python3.11", symlinks=True,
                    ignore=shutil.ignore_patterns("test", "config-*"))
    files = ["/usr/bin/python3", "/usr/bin/ffmpeg", "/usr/bin/ld.bfd",
             *(f"/{LIB}/{name}"
               for name in ["libEGL.so.1", "libffi.so.8", "libdl.so.2", "libpthread.so.0", "librt.so.1",
                            "libresolv.so.2"])]
    for file in {*files, *re.findall(r"(/\S+) \(0x", run("ldd", *files)), "/sbin/ldconfig", "/etc/debian_version"}:
        # The machine's loader may prefer the libraries of a compiler outside /usr/lib.
        is_debians = file.startswith(("/lib", "/usr/lib", "/usr/bin", "/sbin", "/etc"))
        copy(file, root / file[1:] if is_debians else root / LIB / os.path.basename(file))
    copy("/bin/busybox", root / "bin/sh")
    for name in "libcudart.so.13", "triton_driver.py":
        copy(CLIENTS / name, root / "opt" / name)
    (root / "tmp").mkdir()
    (root / "etc/ld.so.conf.d").mkdir()
    (root / "etc/ld.so.conf").write_text("include /etc/ld.so.conf.d/*.conf\n")
    run("/sbin/ldconfig", "-r", root)
    return root


def make_layer(root: pathlib.Path, libcuda: str, source: pathlib.Path, cached: bool = False,
               conf: str = "") -> pathlib.Path:
    """An image's own libcuda. `conf`: the file in ld.so.conf.d that names its directory."""
    file = root / libcuda
    copy(source, file)
    file.with_name("libcuda.so.1").symlink_to(file.name)
    for cuda in root.glob("usr/local/cuda-*"):
        cuda.with_name("cuda").symlink_to(cuda.name)
    (root / "etc/ld.so.conf.d").mkdir(parents=True)
    directory = f"/{os.path.dirname(libcuda)}"
    if conf:
        (root / "etc/ld.so.conf.d" / conf).write_text(directory + "\n")
    if cached:
        run("/sbin/ldconfig", "-X", "-r", root, directory)
    return root


def make_newer_packages(root: pathlib.Path, directory: str, sonames: list[str]) -> pathlib.Path:
    """An image's own libraries of a newer driver. They have the symbol `of_image`."""
    (root / directory).mkdir(parents=True)
    for soname in sonames:
        file = root / directory / f"{soname.rsplit('.', 1)[0]}.{realdriver.version('550')}"
        run("cc", "-shared", "-nostdlib", "-xc", "-", "-o", file, f"-Wl,-soname,{soname}", text="int of_image;")
        file.with_name(soname).symlink_to(file.name)
    return root


def make_library(file: pathlib.Path, soname: str, for_linker: bool = False) -> None:
    """`for_linker`: it also gets a link without any version."""
    run("cc", "-shared", "-nostdlib", "-xc", "/dev/null", "-o", file, f"-Wl,-soname,{soname}")
    if soname != file.name:
        file.with_name(soname).symlink_to(file.name)
    if for_linker:
        file.with_name(soname.rsplit(".", 1)[0]).symlink_to(soname)


class DriverNode(Node):
    """A node with NVIDIA's real driver files, in the directories of Debian, Ubuntu or RHEL."""

    def __init__(self, folder: pathlib.Path, like: str, profile: str = "pcie-t4") -> None:
        super().__init__(folder)
        self.up(profile)
        realdriver.install(self, BRANCH)
        shutil.copytree(CLIENTS / "graphics/usr", self.root / "usr", symlinks=True, dirs_exist_ok=True)
        self.libraries = self.root / {"Debian": realdriver.LIBRARIES, "Ubuntu": LIB, "RHEL": "usr/lib64"}[like]
        if like != "Debian":
            for file in (self.root / realdriver.LIBRARIES).iterdir():
                file.replace(self.root / LIB / file.name)
        if like == "RHEL":
            (self.root / LIB).rename(self.libraries)
        KINDS["kubeadm without the toolkit"].install(self.root)
        self.hook = self.dir / "nvidia-cdi-hook"
        self.hook.symlink_to(PROGRAMS / "nvidia-cdi-hook")
        copy(self.hook, self.root / self.hook.relative_to("/"))

    def complete_driver(self) -> DriverNode:
        """Adds empty stand-ins for the other files of a whole driver."""
        version = realdriver.version(BRANCH)
        for end, names in WHOLE_DRIVER.items():
            for name in names.split():
                if not (file := self.libraries / f"lib{name}.so.{version}").exists():
                    make_library(file, f"lib{name}.so.{end or version}", name.endswith(("cfg", "fbc", "nvvm", "flow")))
        for name in "gbm", "wayland", "xcb", "xlib":
            make_library(self.libraries / f"libnvidia-egl-{name}.so.1.1.2", f"libnvidia-egl-{name}.so.1")
        put(self.root, dict.fromkeys([
            "etc/OpenCL/vendors/nvidia.icd", "usr/share/vulkan/icd.d/nvidia_icd.json", "usr/share/nvidia/nvoptix.bin",
            "usr/share/vulkan/implicit_layer.d/nvidia_layers.json", "usr/lib/xorg/modules/drivers/nvidia_drv.so",
            f"usr/lib/xorg/modules/extensions/libglxserver_nvidia.so.{version}",
            *(f"usr/bin/nvidia-{name}" for name in ["debugdump", "persistenced", "xconfig"]),
            *(f"usr/share/egl/egl_external_platform.d/{name}.json"
              for name in ["10_nvidia_wayland", "15_nvidia_gbm", "20_nvidia_xcb", "20_nvidia_xlib"])], ""))
        return self

    def from_nvidias_generator(self) -> Edits:
        """The same GPU as that of hand_out."""
        (self.root / "dev.list").unlink(missing_ok=True)
        # The generator would follow this link out of the root.
        pathlib.Path(self.on_host("/usr/bin/nvidia-smi")).replace(self.root / "usr/bin/nvidia-smi")
        (self.dir / "cdi").mkdir()
        run("unshare", "--mount", "env", f"LD_LIBRARY_PATH={self.libraries}", GENERATOR / "nvcdi",
            f"-cdi-spec-dir={self.dir / 'cdi'}", f"-host-root={self.root}", f"-driver-root-ctr-path={self.root}",
            f"-nvidia-cdi-hook-path={self.hook}", "-cdi-feature-flags=disable-nvsandboxutils")
        name = f"k8s.device-plugin.nvidia.com/gpu={self.uuid(0)}"
        edits = edits_of(self, {"cdiDevices": [name], "mounts": [], "devices": [], "envs": {}})
        shutil.rmtree(self.dir / "cdi")
        for hook in edits["hooks"]:  # it leaves the root in the links of /dev/dri/by-path
            hook["args"] = [word.replace(f"::{self.root}", "::") for word in hook["args"]]
        return edits

    def hand_out(self, api: str, strategy: str, toolkit: bool, *args: str, crun: bool = False) -> Edits:
        """One GPU, from a plugin that then ends. `crun`: containerd says that it runs crun."""
        put(self.root, NEW | {CONFIG: containerd(3, program=str(CRUN) if crun else "")})
        hook = [f"--nvidia-cdi-hook-path={self.hook}"] if toolkit else []
        ndp = Instance(self, api, f"--device-list-strategy={strategy}", *hook, *args).serve(len(self.gpus()))
        edits = edits_of(self, ndp.admit("pod", "gpu-0"))
        ndp.end("pod")
        ndp.plugin.stop()
        self.close()
        self.kubelet = None
        for file in [self.dir / "cdi", *self.kubelet_dir.rglob(".ndp-claims"), *self.kubelet_dir.glob("kubelet_*")]:
            file.unlink()
        return edits

    def on_host(self, path: str) -> str:
        if path == os.devnull:
            return path
        own = path.removeprefix("/var/lib/kubelet/device-plugins/")
        if own != path:
            return str(self.kubelet_dir / own)
        file = self.root / path[1:]
        # Debian's alternatives are absolute links.
        return self.on_host(str(file.readlink())) if file.is_symlink() and file.readlink().is_absolute() else str(file)

    def start(self, edits: Edits, layers: list[pathlib.Path], script: str, env: tuple[str, ...] = (),
              runtime: str | pathlib.Path = "runc", as_root: bool = False) -> str:
        """The output of a container, or that of the runtime.

        It has user 1000 and a read-only root. `as_root`: it can write there, and use the simulated NVML.
        """
        user = 0 if as_root else 1000
        state = {"destination": "/.ndp-sim", "source": str(self.root / ".ndp-sim"), "options": ["rbind"]}
        bundle = self.dir / f"container-{next(NUMBERS)}"
        for name in "root", "upper", "work":
            (bundle / name).mkdir(parents=True)
        numbers = {each["path"]: os.stat(self.on_host(each["path"])).st_rdev for each in edits["deviceNodes"]}
        (bundle / "config.json").write_text(json.dumps({
            "ociVersion": "1.0.2", "root": {"path": str(bundle / "root"), "readonly": not as_root},
            "process": {"cwd": "/", "args": ["/bin/sh", "-c", script], "user": {"uid": user, "gid": user},
                        "env": ["PATH=/usr/bin", *env, *edits["env"]]},
            "mounts": [{"destination": "/proc", "type": "proc", "source": "proc"},
                       {"destination": "/dev", "type": "tmpfs", "source": "tmpfs"}, *[state] * as_root,
                       *({"destination": each["containerPath"], "source": self.on_host(each["hostPath"]),
                          "options": ["rbind", "ro"]} for each in edits["mounts"])],
            "hooks": {name: [each for each in edits["hooks"] if each["hookName"] == name]
                      for name in ["createRuntime", "createContainer"]},
            "linux": {"namespaces": [{"type": "mount"}, {"type": "pid"}],
                      "cgroupsPath": f"{os.environ['NDP_E2E_CGROUP']}/{bundle.name}",
                      "resources": {"devices": [{"allow": False, "access": "rwm"}]},  # this machine may have a GPU
                      "devices": [{"path": path, "type": "c", "major": os.major(number), "minor": os.minor(number),
                                   "fileMode": 0o600} for path, number in numbers.items()]}}))
        options = f"lowerdir={':'.join(map(str, layers))},upperdir={bundle}/upper,workdir={bundle}/work"
        run("mount", "-t", "overlay", "-o", options, "image", bundle / "root")
        try:
            # crun does not work with a mix of cgroup v1 and v2, so it gets none.
            command = [runtime] if runtime == "runc" else [
                "unshare", "--mount", "sh", "-c",
                'mount -t tmpfs none /sys/fs/cgroup && exec "$0" --cgroup-manager=disabled "$@"', runtime]
            return subprocess.run([*command, "--root", self.dir / "state", "run", "--bundle", bundle, bundle.name],
                                  stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                                  text=True, timeout=120, check=False).stdout
        finally:
            run("umount", "--lazy", bundle / "root")
