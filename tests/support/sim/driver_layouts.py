"""Each function rearranges the files of a simulated machine as a platform's installer does.

node_kinds.py and node_variants.py name the sources.
"""

import os
import shutil
import struct
import subprocess

MULTIARCH = f"/usr/lib/{os.uname().machine}-linux-gnu"
SMI = "/usr/bin/nvidia-smi"
DRIVER_CONTAINER = "/run/nvidia/driver"
GKE_COS, GKE_UBUNTU = "/home/kubernetes/bin/nvidia", "/opt/nvidia"


class Files:
    def __init__(self, root):
        self.root = root

    def at(self, path):
        place = self.root / path.lstrip("/")
        place.parent.mkdir(parents=True, exist_ok=True)
        return place

    def move(self, source, target):
        self.at(source).rename(self.at("/moving")).rename(self.at(target))
        return target

    def link(self, path, target):
        self.at(path).symlink_to(target)

    def ldconfig(self, directory):
        self.at("/etc/ld.so.conf").write_text("include /etc/ld.so.conf.d/*.conf\n")
        self.at("/etc/ld.so.conf.d/nvidia.conf").write_text(directory + "\n")
        subprocess.run(["/sbin/ldconfig", "-X", "-r", self.root], check=True)


# These four return the real directory of the libraries, and the nvidia-smi that containers must get.
def ubuntu(files):
    files.ldconfig(MULTIARCH)
    return MULTIARCH, SMI


def rhel(files):
    files.link("/lib64", "usr/lib64")
    return files.move(MULTIARCH, "/usr/lib64"), SMI


def flatcar(files):
    """As setup-nvidia in flatcar/scripts installs it."""
    own = files.move(MULTIARCH, "/opt/nvidia/570/6.6.0-flatcar/usr/lib64")
    files.link("/opt/nvidia/current", "570/6.6.0-flatcar")
    files.ldconfig("/opt/nvidia/current/usr/lib64")
    return own, files.move(SMI, "/opt/bin/nvidia-smi")


def talos(files):
    """As nvidia-pkgs and glibc in siderolabs/extensions install it."""
    own = files.move(MULTIARCH, "/usr/local/lib")
    files.ldconfig(own)
    files.link(SMI, files.move(SMI, "/usr/local/bin/nvidia-smi"))
    return own, "/usr/local/bin/nvidia-smi"


def library_of_32_bits(soname):
    """An i386 library that has only its SONAME."""
    names = f"\0{soname}\0".encode()
    dynamic_at, names_at = 116, 148
    size = names_at + len(names)
    header = b"\x7fELF\1\1\1".ljust(16, b"\0") + struct.pack("<2H5I6H", 3, 3, 1, 0, 52, 0, 0, 52, 32, 2, 40, 0, 0)
    segments = struct.pack("<16I", 1, 0, 0, 0, size, size, 6, 4096, 2, *[dynamic_at] * 3, 32, 32, 6, 4)
    return header + segments + struct.pack("<8I", 14, 1, 5, names_at, 10, len(names), 0, 0) + names


def rhel_9(files):
    directory, _ = rhel(files)
    for soname in "libcuda.so.1", "libnvidia-ml.so.1":
        name = os.readlink(files.at(f"{directory}/{soname}"))
        files.at(f"/usr/lib/{name}").write_bytes(library_of_32_bits(soname))
        files.link(f"/usr/lib/{soname}", name)
    vulkan = "/usr/share/vulkan/icd.d/nvidia_icd"
    files.move(f"{vulkan}.json", f"{vulkan}.{os.uname().machine}.json")
    files.ldconfig(directory)


def amazon_linux(files):
    files.ldconfig(rhel(files)[0])


def debian_13(files):
    def alternative(path, target):
        name = f"/etc/alternatives/nvidia--{os.path.basename(path)}"
        files.link(name, target)
        files.link(path, name)

    own = files.move(MULTIARCH, f"{MULTIARCH}/nvidia/current")
    for link in filter(os.path.islink, files.at(own).iterdir()):
        alternative(f"{MULTIARCH}/{link.name}", f"{own}/{link.name}")
    alternative(SMI, files.move(SMI, "/usr/lib/nvidia/current/nvidia-smi"))
    files.ldconfig(MULTIARCH)


def headless_ubuntu(files):
    for program in SMI, "/usr/bin/nvidia-debugdump":
        files.at(program).unlink()
    ubuntu(files)


def with_modeset(files):
    for card in list(files.root.glob("sys/bus/pci/devices/*/drm/card*")):
        card.with_name(f"controlD{64 + int(card.name.removeprefix('card'))}").symlink_to(card.name)
    ubuntu(files)


def aks(files):
    shutil.copytree(files.at(MULTIARCH), files.at("/usr/bin/lib64/lib64"), symlinks=True)
    files.ldconfig(f"/usr/bin/lib64\n{MULTIARCH}")


def bottlerocket(files):
    for entry in list(files.at(MULTIARCH).iterdir()):
        files.move(f"{MULTIARCH}/{entry.name}", f"/usr/lib/{entry.name}")
    files.at(MULTIARCH).rmdir()
    files.link("/usr/lib64", "lib")
    for library in list(files.at("/usr/lib").glob("lib*.so.*.*")):
        files.link(f"/usr/lib/nvidia/tesla/{library.name}", f"../../{library.name}")
    files.ldconfig("/usr/lib")


def microk8s(files):
    kubelet = "/var/snap/microk8s/common/var/lib/kubelet"
    files.at(kubelet).mkdir()
    files.link("/var/lib/kubelet", kubelet)
    ubuntu(files)


def nvkind(files):
    shutil.rmtree(files.at("/dev/dri/by-path"))
    ubuntu(files)


def gke_cos(files):
    files.ldconfig(f"{GKE_COS}/lib64")


def gke_ubuntu(cached=""):
    """`cached`: the name of the driver's directory in the loader's cache, if that lists it."""
    def layout(files):
        files.link(GKE_COS, GKE_UBUNTU)
        files.ldconfig(f"{cached}/lib64" if cached else MULTIARCH)
    return layout


def driver_container(files, system=ubuntu):
    """It loads no nvidia-drm."""
    inside = Files(files.at(DRIVER_CONTAINER))
    for directory in [inside.at("/dev/dri"), *files.root.glob("sys/bus/pci/devices/*/drm")]:
        shutil.rmtree(directory)
    listed = inside.at("/dev.list")
    listed.write_text("".join(line for line in listed.read_text().splitlines(True) if "/dri/" not in line))
    system(inside)
    files.at("/dev").mkdir()
    files.at(MULTIARCH).mkdir()
    files.ldconfig(MULTIARCH)


def openshift(files):
    driver_container(files, rhel_9)


def stray_nvml(files):
    """The simulated NVML takes its version from its file's name."""
    driver_container(files)
    name = "libnvidia-ml.so.535.230.02"
    shutil.copy(files.at(f"{DRIVER_CONTAINER}{MULTIARCH}/libnvidia-ml.so.1"), files.at(f"{MULTIARCH}/{name}"))
    files.link(f"{MULTIARCH}/libnvidia-ml.so.1", name)
    files.ldconfig(MULTIARCH)


def cached_driver_container(files):
    driver_container(files)
    files.ldconfig(DRIVER_CONTAINER + MULTIARCH)


def _only_nvml_stays(files, directory):
    """Removes the driver package of an ordinary node, and moves its NVML to this directory."""
    nvml = files.at(f"{MULTIARCH}/libnvidia-ml.so.1").resolve()
    version = nvml.name.removeprefix("libnvidia-ml.so.")
    nvml.rename(files.at(f"{directory}/libnvidia-ml.so.1"))
    for file in list(files.at(MULTIARCH).rglob(f"*.so.{version}")):
        file.unlink()
    for link in [each for each in files.at(MULTIARCH).rglob("*") if not each.exists()]:
        link.unlink()
    files.ldconfig(directory)


def wsl_2(files):
    files.move(SMI, "/usr/lib/wsl/lib/nvidia-smi")
    _only_nvml_stays(files, "/usr/lib/wsl/lib")


def jetpack(files):
    own = "/usr/lib/aarch64-linux-gnu/nvidia"
    texts = [f"{own}/nvidia_icd.json", "/usr/lib/aarch64-linux-gnu/gstreamer-1.0/nvgstplayer-1.0_README.txt",
             "/usr/share/doc/package_name/LICENSE.nvidia-smi"]
    for path in texts:
        files.at(path).write_text("simulated\n")
    sensors = f"{own}/libsensors_hal.nvs.so"
    soname = os.path.basename(sensors).encode()
    files.at(sensors).write_bytes(
        files.at(f"{own}/libnvrm_gpu.so").read_bytes().replace(b"libnvrm_gpu.so".ljust(len(soname), b"\0"), soname))
    listed = [*texts, sensors, f"{own}/libnvidia-ml.so.1", files.move(SMI, "/usr/sbin/nvidia-smi")]
    drivers = files.at("/etc/nvidia-container-runtime/host-files-for-container.d/drivers.csv")
    drivers.chmod(0o644)
    with drivers.open("a") as csv:
        csv.writelines(f"lib, {path}\n" for path in listed)
    _only_nvml_stays(files, own)
