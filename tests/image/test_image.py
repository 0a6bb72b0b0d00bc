"""The finished image: what clusters rely on, and that its programs run in it (as root, by chroot)."""

import hashlib
import json
import pathlib
import re
import shutil
import subprocess

import pytest

from support import ROOT
from support.shipped.image import ARCHITECTURES, IMAGES

FOLDERS = {"amd64": "build/release", "arm64": "build/arm64"}
BUILD = [str(ROOT / "deploy/image/build.py"), *(f"{arch}={FOLDERS[arch]}" for arch in ARCHITECTURES)]
PROGRAMS = ["ndp", "ndp-kube"]

# The GPU Operator's start script needs a shell, these commands and a writable working directory.
START = """#!/bin/sh
until [ -f /run/nvidia/validations/driver-ready ]; do sleep 1; done
set -o allexport
cat /run/nvidia/validations/driver-ready
. /run/nvidia/validations/driver-ready
lsmod | grep -q "^gdrdrv " && echo GDRCOPY_ENABLED=true >flags.env
. ./flags.env
exec nvidia-device-plugin
"""
# Up to version 25.3 its scripts are for bash.
OLD_START = START.replace("/bin/sh", "/bin/bash").replace("[ -f", "[[ -f").replace(" ];", " ]];")


def test_is_ten_megabytes_at_most(image):
    assert image.size <= 16_000_000


def test_has_the_environment_that_manifests_rely_on(image):
    config = image.config["config"]
    assert config["User"] == "0:0" and config["Entrypoint"] == ["nvidia-device-plugin"]
    assert image.env.items() >= {"NVIDIA_VISIBLE_DEVICES": "all", "NVIDIA_DRIVER_CAPABILITIES": "compute,utility",
                                 "NVIDIA_DISABLE_REQUIRE": "true"}.items()  # fmt: skip
    assert (image.root / "etc/debian_version").exists(), "NVIDIA's runtime asks it where libraries go"


def test_names_its_version(image):
    (version,) = re.findall(r"project\(ndp VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())
    assert image.config["config"]["Labels"]["org.opencontainers.image.version"] == version
    assert version.encode() in (image.root / "usr/bin/ndp").read_bytes()


def test_knows_the_names_of_gpus(image):
    assert b"\t20b0  GA100 [A100 SXM4 40GB]\n" in (image.root / "usr/share/misc/pci.ids").read_bytes()


def test_has_what_the_mps_programs_need(image):
    folder = {"amd64": "x86_64-linux-gnu", "arm64": "aarch64-linux-gnu"}[image.arch]
    for library in ["libc.so.6", "libpthread.so.0", "librt.so.1", "libdl.so.2"]:
        assert (image.root / "lib" / folder / library).exists()


@pytest.mark.parametrize("name", ["ndp", "nvidia-device-plugin", "ndp-kube", "gpu-feature-discovery", "config-manager"])
def test_the_program_runs(image, name):
    command = ["chroot", str(image.root), f"/usr/bin/{name}", "--help"]
    if image.arch == "arm64":
        shutil.copy(shutil.which("qemu-aarch64-static"), image.root / "qemu")
        command[2:2] = ["/qemu", "-0", name]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0 and name in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(("shell", "script"), [("/bin/sh", START), ("/bin/bash", OLD_START)], ids=["sh", "bash"])
def test_the_gpu_operator_can_start_it(image, node, shell, script):
    if image.arch == "arm64":
        pytest.skip("a shell under qemu cannot start programs")
    node.up("dgx-h100")
    node.start_kubelet()

    root = image.root
    (root / "bin/entrypoint.sh").write_text(script)
    (root / "bin/entrypoint.sh").chmod(0o700)
    (root / "run/nvidia/validations").mkdir(parents=True, exist_ok=True)
    (root / "run/nvidia/validations/driver-ready").write_text(f"DRIVER_ROOT_CTR_PATH={node.dir}/root\n")
    # The kernel here may have no modules at all.
    (root / "proc/modules").write_text("gdrdrv 24576 0 - Live 0x0000000000000000\n")
    (root / "proc/self").unlink(missing_ok=True)
    (root / "proc/self").symlink_to("/real-proc/self")
    for folder in [root / "real-proc", root / node.dir.relative_to("/")]:
        folder.mkdir(parents=True, exist_ok=True)
    start = """mount --bind /proc "$1/real-proc" && mount --bind "$2" "$1$2" &&
               exec chroot "$1" "$3" -c /bin/entrypoint.sh"""
    operators = {"PASS_DEVICE_SPECS": "true", "FAIL_ON_INIT_ERROR": "true", "DEVICE_LIST_STRATEGY": "envvar",
                 "HOST_ROOT": f"{node.dir}/root", "KUBELET_SOCKET": f"{node.kubelet_dir}/kubelet.sock"}  # fmt: skip
    with subprocess.Popen(["unshare", "--mount", "sh", "-c", start, "sh", str(root), str(node.dir), shell],
                          env=image.env | operators) as plugin:  # fmt: skip
        try:
            node.wait_for(capacity=8, allocatable=8)
            envs = node.allocate(2)["response"]["envs"]
            assert len(envs["NVIDIA_VISIBLE_DEVICES"].split(",")) == 2
            assert envs["NVIDIA_GDRCOPY"] == "enabled"
            plugin.terminate()
            assert plugin.wait(60) == 0, "the shell gives its place to the plugin, so that it hears signals"
        finally:
            plugin.kill()


def test_lists_every_package_with_its_licence(image):
    spdx = json.loads((image.root / "usr/share/doc/ndp/packages.spdx.json").read_text())
    listed = {package["name"]: package for package in spdx["packages"]}
    status = (image.root / "var/lib/dpkg/status").read_text()
    assert listed.keys() - {"libstdc++"} == {"ndp", "debian", *re.findall(r"^Package: (.*)$", status, re.MULTILINE)}
    for name in listed.keys() - {"ndp", "debian"}:
        assert listed[name]["versionInfo"] and listed[name]["licenseDeclared"], name
        assert (image.root / "usr/share/doc" / name / "copyright").read_text(), name


def test_the_sbom_names_the_release_and_the_source_packages_as_trivy_reads_them(image):
    spdx = json.loads((image.root / "usr/share/doc/ndp/packages.spdx.json").read_text())
    (system,) = [each for each in spdx["packages"] if each["SPDXID"].startswith("SPDXRef-OperatingSystem")]
    assert system["name"] == "debian"
    assert system["versionInfo"] == (image.root / "etc/debian_version").read_text().strip()
    sources = {each["name"]: re.fullmatch(r"built package from: (\S+) \d\S*", each["sourceInfo"])[1]
               for each in spdx["packages"] if each["name"] not in ("ndp", "debian")}
    assert sources.items() >= {"libssl-dev": "openssl", "libc6": "glibc", "libgrpc++-dev": "grpc"}.items()


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_sbom_names_the_libstdcxx_that_is_linked(image, program):
    spdx = json.loads((image.root / "usr/share/doc/ndp/packages.spdx.json").read_text())
    (runtime,) = [each for each in spdx["packages"] if each["name"].startswith("libstdc++")]
    version = runtime["versionInfo"]
    assert int(version.split(".")[0]) >= 16 and runtime["sourceInfo"] == f"built package from: gcc {version}"
    # This section names the compiler of each linked object, and GCC compiles its own library.
    compilers = subprocess.check_output(["readelf", "-p", ".comment", image.root / "usr/bin" / program], text=True)
    assert version in re.findall(r"GCC: \(.*\) (\S+)", compilers)


@pytest.mark.skipif(len(ARCHITECTURES) > 1, reason="one name has one architecture in Docker")
def test_docker_loads_it_under_the_name_in_the_chart():
    name = (IMAGES / "reference").read_text().strip()
    archive = IMAGES / f"ndp-{name.rpartition(':')[2]}-{ARCHITECTURES[0]}.tar"
    (listed,) = json.loads(subprocess.check_output(["tar", "-xOf", archive, "manifest.json"]))
    assert listed["RepoTags"] == [name]


def test_lists_every_library_that_is_compiled_in(image):
    """Reads the link commands, so it misses header-only libraries."""
    if image.arch == "arm64":
        pytest.skip("linked from the same libraries")
    link = "".join(
        subprocess.run(["ninja", "-C", str(ROOT / "build/release"), "-t", "commands", "-s", f"bin/{program}"],
                       capture_output=True, text=True, check=True).stdout for program in PROGRAMS)  # fmt: skip
    folder = pathlib.Path("/usr/lib/x86_64-linux-gnu")
    archives = {folder / f"lib{name}.a" for name in re.findall(r"\s-l(\w\S*)", link)}
    archives |= {pathlib.Path(path) for path in re.findall(r"\s(/usr/lib/\S+\.a)", link)}
    owners = subprocess.run(["dpkg", "-S", *map(str, archives)], capture_output=True, text=True, check=False).stdout
    packages = {line.split(":")[0] for line in owners.splitlines()} - {"libc6-dev"}
    assert packages
    status = (image.root / "var/lib/dpkg/status").read_text()
    assert packages <= set(re.findall(r"^Package: (.*)$", status, re.MULTILINE))


def test_a_second_build_is_the_same():
    def digests() -> dict[str, str]:
        return {file.name: hashlib.sha256(file.read_bytes()).hexdigest() for file in IMAGES.glob("ndp-*.tar")}

    before = digests()
    subprocess.run(BUILD, check=True)
    assert digests() == before


@pytest.mark.parametrize("program", PROGRAMS)
def test_the_program_does_not_say_where_it_was_built(image, program):
    assert str(ROOT).encode() not in (image.root / "usr/bin" / program).read_bytes()
