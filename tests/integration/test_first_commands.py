"""What the README's commands decide on other systems. Stand-ins play the programs that would install or compile.

`make debian11-test` runs the real ones.
"""

import json
import os
import re
import shutil
import subprocess

import pytest
import yaml

from support import ROOT
from support.sim.node import BIN, LIMIT_S

DIGEST = "sha256:" + 64 * "a"
BASICS = "bash cat cmp cp cut date dirname echo grep ln mkdir nproc rm sed sort tail tee touch tr uname xargs"


class System:
    cmake = "4.4.0"

    def __init__(self, folder):
        self.folder, self.clone = folder, folder / "clone"
        for name in "tools", ".ci", "examples/simulator":
            shutil.copytree(ROOT / name, self.clone / name)
        (self.clone / "deploy").mkdir()
        for name in "Makefile", "CMakeLists.txt", ".python-version", "deploy/push.sh":
            shutil.copy(ROOT / name, self.clone / name)
        (folder / "bin").mkdir()
        for name in BASICS.split():
            (folder / "bin" / name).symlink_to(shutil.which(name))
        self.has("getconf", "echo glibc 2.28")
        self.has("g++", "echo 16.2.0")
        self.has("python3.15")

    def has(self, name, script=""):
        program = self.folder / "bin" / name
        program.unlink(missing_ok=True)
        version = f'[ "$1" != --version ] || {{ echo cmake version {self.cmake}; exit; }}\n' * (name == "cmake")
        program.write_text(f'#!/bin/sh\n{version}echo {name} "$@" >>{self.folder}/calls\n{script}\n')
        program.chmod(0o755)

    def describe(self, release, user=1000, installed=False, serves=False, conda=""):
        name, version = release.split()
        (self.folder / "os-release").write_text(f'ID={name}\nVERSION_ID="{version}"\n')
        self.has("id", f"echo {user}")
        self.has("dpkg-query", "echo install ok installed" * installed)
        self.has("apt-get", "touch served")
        self.has("cmake", "[ -e served ] && mkdir -p build/demo && touch build/demo/build.ninja")
        if serves or installed:
            (self.clone / "served").touch()
        if conda:
            self.has(conda, "mkdir -p build/conda/bin && touch served")

    def run(self, *command, status=0):
        (self.folder / "calls").write_text("")
        env = {"PATH": str(self.folder / "bin"), "NDP_OS_RELEASE": str(self.folder / "os-release")}
        done = subprocess.run(command, cwd=self.clone, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == status, done.stdout + done.stderr
        self.calls = (self.folder / "calls").read_text()
        return done.stdout + done.stderr

    def installers(self):
        return set(re.findall(r"^(apt-get|\w*mamba|conda) ", self.calls, re.MULTILINE))


@pytest.fixture
def system(tmp_path):
    return System(tmp_path)


@pytest.mark.parametrize(("release", "facts", "installers"), [
    ("debian 12", {"installed": True, "conda": "micromamba"}, set()),
    ("debian 12", {"user": 0, "conda": "micromamba"}, {"apt-get"}),
    ("debian 12", {"conda": "micromamba"}, {"micromamba"}),
    ("debian 12", {"serves": True}, set()),
    ("debian 11", {"user": 0, "conda": "mamba"}, {"mamba"}),
    ("ubuntu 22.04", {"user": 0, "conda": "conda"}, {"conda"}),
    ("ubuntu 24.04", {"user": 0, "conda": "conda"}, {"apt-get"}),
    ("rocky 8.10", {"conda": "conda"}, {"conda"}),
    ("fedora 42", {"serves": True, "conda": "conda"}, set()),
])
def test_the_system_comes_first_and_conda_forge_second(system, release, facts, installers):
    system.describe(release, **facts)
    system.run("tools/configure.sh", "demo")
    assert system.installers() == installers and (system.clone / "build/demo/build.ninja").exists()


@pytest.mark.parametrize(("gcc", "cmake", "python", "missing"), [
    ("15.2.0", "4.4.0", "", "GCC 16"), ("16.1.0", "4.3.9", "", "CMake 4.4"),
    ("17.1.0", "4.10.0", "exit 127", "Python 3.15"), ("12.2.0", "3.25.1", "", "GCC 16, CMake 4.4")])
def test_an_older_toolchain_is_named_and_conda_forge_replaces_it(system, gcc, cmake, python, missing):
    system.cmake = cmake
    system.describe("debian 12", user=0, installed=True)
    system.has("g++", f"echo {gcc}")
    system.has("python3.15", python)
    assert "micromamba" in system.run("tools/configure.sh", "demo", status=1)
    assert (system.clone / "build/system-check.log").read_text().endswith(f"not in PATH: {missing}.\n")
    system.has("micromamba", "mkdir -p build/conda/bin")
    system.run("tools/configure.sh", "demo")
    assert system.installers() == {"micromamba"}


def test_the_tools_of_the_demos_environment_do_not_count_for_a_release(system):
    system.has("cmake")
    programs = system.clone / "build/conda/bin"
    programs.mkdir(parents=True)
    (programs.parent / "packages.txt").touch()
    (system.folder / "bin/cmake").rename(programs / "cmake")
    assert "CMake 4.4" in system.run("tools/has-toolchain.sh", status=1)


def configured_compiler(system, *variables, purpose="demo"):
    """CMake reads CXX only in a new directory."""
    system.has("cmake", 'mkdir -p build/demo && cd build/demo && touch build.ninja\n'
                        '[ -e compiler ] || echo "${CXX:-c++}" >compiler')
    system.run(shutil.which("env"), *variables, "tools/configure.sh", purpose)
    return (system.clone / "build/demo/compiler").read_text().strip()


@pytest.mark.parametrize(("release", "user", "clang", "variables", "compiler", "calls_apt"), [
    ("debian 12", 1000, "installed", [], "clang++-22", False),
    ("debian 12", 1000, "with GCC 12", [], "c++", False),
    ("debian 12", 1000, "available", [], "c++", False),
    ("debian 13", 0, "available", [], "clang++-22", True),
    ("debian 12", 0, "unavailable", [], "c++", True),
    ("debian 12", 0, "available", ["CXX=g++"], "g++", False),
    ("debian 12", 0, "installed", ["CXX=g++"], "g++", False),
    ("ubuntu 24.04", 0, "installed", [], "c++", False),
])
def test_the_demo_prefers_clang_on_debian(system, release, user, clang, variables, compiler, calls_apt):
    system.describe(release, user)
    system.has("dpkg-query", '[ "$3" = clang-22 ] || echo install ok installed')
    system.has("apt-get", "exit 100" if clang == "unavailable" else "cp ../bin/offered ../bin/clang++-22")
    system.has("offered", "echo 16")
    if clang in ("installed", "with GCC 12"):
        system.has("clang++-22", "echo 16" if clang == "installed" else "echo 12")
    assert configured_compiler(system, *variables) == compiler
    assert bool(system.installers()) == calls_apt


def test_an_existing_build_directory_keeps_its_compiler(system):
    system.describe("debian 12", installed=True)
    assert configured_compiler(system) == "c++"
    system.has("id", "echo 0")
    assert configured_compiler(system) == "c++" and "clang" not in system.calls
    system.has("clang++-22", "echo 16")
    assert configured_compiler(system, purpose="test") == "c++"


@pytest.mark.parametrize(("release", "user", "by_apt"), [("debian 12", 1000, True), ("ubuntu 22.04", 0, False)])
def test_without_either_it_says_what_to_get(system, release, user, by_apt):
    system.describe(release, user)
    said = system.run("tools/configure.sh", "demo", status=1)
    assert "micromamba" in said and ("apt-get install" in said) == by_apt and said.count("\n") <= 3
    assert not system.installers()


@pytest.mark.parametrize("getconf", ["echo glibc 2.17", "exit 1"])
def test_another_c_library_is_refused_at_once(system, getconf):
    system.describe("centos 7", conda="conda")
    system.has("getconf", getconf)
    assert "glibc 2.28" in system.run("tools/configure.sh", "demo", status=1) and not system.installers()


def test_a_mac_builds_only_the_plugin_and_needs_neither_bash_nor_gnu_tools(system):
    for name in set(BASICS.split()) - {"dirname", "echo", "grep", "mkdir"}:
        (system.folder / "bin" / name).unlink()
    (system.folder / "bin/ln").symlink_to(shutil.which("ln"))
    system.has("uname", "echo Darwin")
    make = shutil.which("make"), "kubectl-ndp"
    assert "brew install cmake ninja\n" in system.run(*make, status=2)
    system.has("brew", "echo /brew")
    system.has("ninja")
    system.has("cmake", "mkdir -p build/portable/bin && : >build/portable/bin/kubectl-ndp")
    assert "build/demo/bin" in system.run(*make, "CONDA_PREFIX=/conda", "JOBS=3")
    assert re.search(r"-DNDP_PORTABLE=ON .*_PREFIX_PATH=/conda;/brew\ncmake --build \S+ -j3\n", system.calls)
    assert (system.clone / "build/demo/bin/kubectl-ndp").exists()


def test_the_environment_is_made_again_only_after_a_failure_or_a_new_list(system):
    system.describe("rocky 9")
    system.has("conda", "mkdir build/conda; exit 1")
    assert "access to conda-forge" in system.run("tools/configure.sh", "demo", status=1)
    system.describe("rocky 9", conda="conda")
    system.run("tools/configure.sh", "demo")
    assert "--override-channels --channel conda-forge" in system.calls and "ARCH" not in system.calls
    (system.clone / "build/demo/object").touch()
    system.run("tools/configure.sh", "test")
    assert not system.installers() and "NDP_TESTS=ON" in system.calls and (system.clone / "build/demo/object").exists()
    (system.clone / "tools/conda-packages.txt").write_text("other>=1\n")
    system.run("tools/configure.sh", "demo")
    assert "other>=1" in system.calls and not (system.clone / "build/demo/object").exists()


@pytest.mark.parametrize(("commands", "directory"), [
    (["demo", "test"], "demo"), (["test CI=true"], "dev"), (["test", "check"], "dev"), (["check", "test"], "dev")])
def test_the_tests_share_the_demos_build_except_for_developers_and_ci(system, commands, directory):
    system.describe("debian 12", installed=True)
    system.has("cmake", '[ "$1" != --preset ] || { mkdir -p "build/$2" && touch "build/$2/build.ninja"; }')
    system.has("env")
    for name in "make", "nice":
        (system.folder / "bin" / name).symlink_to(shutil.which(name))
    shutil.copy(ROOT / "CMakePresets.json", system.clone)
    (system.clone / "tests").mkdir()
    for name in "isolate.sh", "run-python.sh", "run-unit.sh":
        (system.clone / "tests" / name).symlink_to(shutil.which("true"))
    shutil.copy(ROOT / "tests/run-all.sh", system.clone / "tests")
    for command in commands:
        system.run("make", *command.split())
    assert set(re.findall(r"--build \S+/build/(\w+)", system.calls)) == {directory}
    assert ("mold" in system.calls) == (directory == "dev")


@pytest.mark.parametrize(("kernel", "machine", "given", "platform"), [
    ("Darwin", "arm64", "", "linux/amd64"), ("Darwin", "arm64", "linux/arm64", "linux/arm64"),
    ("Linux", "aarch64", "", "linux/arm64"), ("Linux", "x86_64", "", "linux/amd64")])
def test_a_push_names_its_architecture(system, kernel, machine, given, platform):
    system.has("uname", f'[ "$1" = -s ] && echo {kernel} || echo {machine}')
    system.has("git")
    system.has("docker", f'echo "1: digest: {DIGEST} size: 528"')
    said = system.run(shutil.which("make"), "push", "push-simulator", "REGISTRY=r.example", "BUILDER=auto",
                      f"PLATFORM={given}")
    assert said.count(f"@{DIGEST} for {platform}.") == 2
    assert re.findall(r"build --platform (\S+) --tag r.example/(\S+):\S+ --build-arg IMAGE=(\S+)", system.calls) == [
        (platform, "ndp", "image"), (platform, "ndp-simulator", "simulator-image")]
    pod = yaml.safe_load((system.clone / "build/simulator.yaml").read_text())["spec"]["template"]["spec"]
    assert re.fullmatch(rf"r.example/ndp-simulator:\S+@{DIGEST}", pod["containers"][0]["image"])


def test_a_push_uses_the_dockerfile_if_the_compiler_is_too_old(system):
    system.has("g++", "echo 12.2.0")
    system.has("git")
    system.has("docker", f'echo "1: digest: {DIGEST} size: 528"')
    system.run(shutil.which("make"), "push", "REGISTRY=r.example")
    assert "docker build" in system.calls


@pytest.mark.parametrize("given", [[], ["JOBS=3"]])
def test_the_builder_gets_jobs_only_from_the_user(system, given):
    system.has("git")
    system.has("docker", f'echo "1: digest: {DIGEST} size: 528"')
    system.run(shutil.which("make"), "push", "REGISTRY=r.example", "BUILDER=auto", *given)
    assert re.findall(r"--build-arg (JOBS\S*)", system.calls) == given
    declared = re.findall(r"^ARG (\w+)", (ROOT / "Dockerfile").read_text(), re.MULTILINE)
    assert set(re.findall(r"--build-arg (\w+)", system.calls)) <= set(declared)


@pytest.mark.parametrize(("available_mib", "cgroup", "limits", "jobs", "units"), [
    (64000, "0::/", {"memory.max": "max"}, 8, "ON"), (3500, "0::/", {}, 3, "OFF"), (300, "", {}, 1, "OFF"),
    (13312, "0::/", {}, 8, "ON"), (13311, "0::/", {}, 8, "OFF"),
    (64000, "0::/a/b", {"a/b/memory.max": "max", "a/memory.max": 2 << 30}, 2, "OFF"),
    (64000, "4:memory:/docker/a", {"memory/memory.limit_in_bytes": 4 << 30}, 4, "OFF")])
def test_the_default_of_jobs_respects_the_memory(system, available_mib, cgroup, limits, jobs, units):
    files = {"proc/meminfo": f"MemAvailable: {available_mib * 1024} kB", "proc/self/cgroup": cgroup}
    for name, text in (files | {f"sys/fs/cgroup/{name}": limit for name, limit in limits.items()}).items():
        (system.folder / name).parent.mkdir(parents=True, exist_ok=True)
        (system.folder / name).write_text(f"{text}\n")
    system.has("nproc", "echo 8")
    assert system.run("tools/jobs.sh", system.folder) == f"{jobs}\n"
    assert system.run("tools/jobs.sh", "--units", system.folder) == f"{units}\n"


@pytest.mark.parametrize(("release", "user", "has_mold", "memory_suffices", "units"), [
    ("debian 12", 1000, True, "ON", True), ("debian 13", 0, False, "ON", True), ("debian 12", 0, True, "OFF", False),
    ("debian 12", 1000, False, "ON", False), ("ubuntu 24.04", 0, True, "ON", False),
    ("fedora 42", 0, True, "ON", False)])
def test_large_units_need_memory_and_another_directory_for_check(system, release, user, has_mold, memory_suffices,
                                                                 units):
    system.describe(release, user, installed=True)
    if not has_mold:
        system.has("dpkg-query", '[ "$3" = mold ] || echo install ok installed')
    (system.clone / "tools/jobs.sh").write_text(f"#!/bin/sh\necho {memory_suffices}\n")
    system.run("tools/configure.sh", "demo")
    assert "cmake --preset demo" in system.calls and ("-DNDP_UNITS=ON" in system.calls) == units


@pytest.fixture
def outdated(system):
    """Debian has an update for one library."""
    (system.clone / "installed").write_text("libssl-dev 1\nlibgrpc++-dev 5\n")
    (system.clone / "offered").write_text("libssl-dev 2\nlibgrpc++-dev 5\n")
    (system.clone / "tools/unpack-debs.sh").write_text("#!/bin/sh\ncat offered\n")
    system.has("dpkg-query", '[ "$1" = --admindir=/var/lib/dpkg ] && cat installed')
    system.has("dpkg", 'if [ "$1" = --compare-versions ]; then [ "$2" -lt "$4" ]; else echo amd64; fi')
    return system


def test_a_push_warns_of_outdated_libraries(outdated):
    (outdated.clone / "deploy/push.sh").write_text("#!/bin/sh\n")
    push = shutil.which("make"), "-o", "native-image", "-o", "skopeo", "push", "BUILDER="
    said = outdated.run(*push)
    assert "libssl-dev 1 -> 2" in said and "grpc" not in said
    shutil.copy(outdated.clone / "offered", outdated.clone / "installed")
    assert "WARNING" not in outdated.run(*push)
    (outdated.clone / "offered").unlink()
    assert "could not check" in outdated.run(*push)


@pytest.mark.parametrize("target", ["dist", "native-dist"])
@pytest.mark.parametrize("user", [0, 1000])
def test_a_release_stops_before_it_compiles_if_a_library_stays_outdated(outdated, target, user):
    outdated.has("id", f"echo {user}")
    outdated.has("apt-get")
    outdated.has("cmake")
    said = outdated.run(shutil.which("make"), "-o", "image-host", target, status=2)
    assert "apt-get install libssl-dev\n" in said and "cmake" not in outdated.calls
    assert ("apt-get" in outdated.calls) == (user == 0)


def test_an_update_of_a_library_rebuilds_the_programs(outdated):
    outdated.has("id", "echo 0")
    outdated.has("apt-get", '[ "$1" = update ] || cp offered installed')
    outdated.has("cmake", "mkdir -p build/release")

    def is_cleaned():
        outdated.run(shutil.which("make"), "-o", "deps", "build")
        return "--target clean" in outdated.calls

    assert [is_cleaned(), is_cleaned()] == [True, False]
    outdated.run("tools/linked-libraries.sh", "update")
    assert is_cleaned()


def test_a_push_points_to_the_guides_and_leaves_the_values_file_to_the_user(system):
    system.has("git")
    system.has("docker", f'echo "1: digest: {DIGEST} size: 528"')
    push = shutil.which("make"), "push", "REGISTRY=r.example", "BUILDER=auto"
    values = system.clone / "ndp-values.yaml"
    assert "docs/observe.md" in system.run(*push) and not values.exists()
    values.write_text("api: dra\n")
    assert "helm " not in system.run(*push)
    assert values.read_text() == "api: dra\n"


@pytest.mark.parametrize(("profile", "status"), [("wsl-nvml", 0), ("orin", 0), ("desktop", 3), ("none", 1)])
def test_gpu_test_records_and_leads_to_a_kernel(node, profile, status):
    node.up(profile)
    env = os.environ | {"DRIVER_ROOT_CTR_PATH": str(node.root), "HOST_ROOT": str(node.root),
                        "KUBELET_SOCKET": str(node.kubelet_dir / "kubelet.sock"), "CUDA_VISIBLE_DEVICES": ""}

    def run(*command):
        return subprocess.run(command, env=env, capture_output=True, text=True, timeout=10 * LIMIT_S, check=False)

    done = run(ROOT / "tools/gpu-test.sh", BIN / "ndp", node.dir / "my recordings")
    assert done.returncode == status, done.stdout
    (recording,) = node.dir.glob("my recordings/*.jsonl")
    assert json.loads(recording.read_text().splitlines()[-1])["exitStatus"] == status
    assert (str(recording) in done.stdout) == ("hand it in" in done.stdout) == (profile != "none")
    if profile == "desktop":
        done = run("bash", "-c", re.search(r"tests it anyway:\n(.*)", done.stdout)[1])
    assert ("the CUDA test passed" in done.stdout) == (profile != "none"), done.stdout


def test_gpu_test_asks_for_no_recording_if_the_driver_shows_no_gpu(node):
    node.up("pcie-t4")
    node.sim("driver gone")
    env = os.environ | {"DRIVER_ROOT_CTR_PATH": str(node.root), "HOST_ROOT": str(node.root),
                        "KUBELET_SOCKET": str(node.kubelet_dir / "kubelet.sock")}
    done = subprocess.run([ROOT / "tools/gpu-test.sh", BIN / "ndp", node.dir], env=env, capture_output=True, text=True,
                          timeout=10 * LIMIT_S, check=False)
    assert done.returncode == 1 and "driver" in done.stdout and "hand it in" not in done.stdout


@pytest.mark.parametrize(("path", "text", "builds"), [
    ("sys/bus/pci/devices/0000:01:00.0/vendor", "0x10de", True), ("sys/module/nvidia/version", "570.86.15", True),
    ("proc/modules", "nvidia 1 0 - Live 0x0", True), ("proc/driver/nvidia/version", "NVRM", True),
    ("dev/dxg", "", True), ("etc/nv_tegra_release", "# R36", True), ("sys/devices/soc0/family", "Tegra", True),
    ("sys/bus/pci/devices/0000:01:00.0/vendor", "0x1002", False), ("sys/devices/soc0/family", "Snapdragon", False),
    ("proc/modules", "nvidia_wmi_ec_backlight 1 0 - Live 0x0", False)])
def test_gpu_test_builds_only_with_a_sign_of_a_gpu(system, path, text, builds):
    system.describe("debian 12", installed=True)
    file = system.folder / "the host" / path
    file.parent.mkdir(parents=True)
    file.write_text(f"{text}\n")
    # The stand-in for CMake builds no ndp, so the selftest fails too.
    said = system.run(shutil.which("make"), "gpu-test", f"HOST_ROOT={system.folder}/the host", status=2)
    assert ("--build" in system.calls) == bool(system.calls) == builds
    assert ("No NVIDIA GPU was found" in said) != builds and "hand it in" not in said


@pytest.mark.parametrize(("jobs", "minutes"), [(1, 5), (2, 3), (64, 2)])
def test_the_demo_says_how_long_it_compiles_and_hides_the_output_of_cmake(system, jobs, minutes):
    system.describe("debian 12", installed=True)
    system.has("cmake", '[ "$3" != -j ] || exec echo Building\n'
                        "echo Could NOT find c-ares; mkdir -p build/demo && touch build/demo/build.ninja")
    system.has("env")
    said = system.run(shutil.which("make"), "demo", f"JOBS={jobs}")
    assert said.endswith(f"about {minutes} minutes.\nBuilding\n") and "c-ares" not in said
    assert "c-ares" not in system.run(shutil.which("make"), "demo") and "--target build.ninja" in system.calls


def test_the_output_of_cmake_is_shown_if_it_fails(system):
    system.describe("debian 12", installed=True)
    system.has("cmake", "echo Could NOT find fmt; echo CMake Error >&2; exit 1")
    assert "Could NOT find fmt\nCMake Error\n" in system.run("tools/configure.sh", "demo", status=1)


@pytest.mark.parametrize("sign", ["proc/driver/nvidia", "dev/nvidiactl", "dev/nvmap", "usr/lib64/libnvidia-ml.so.1",
                                  "usr/lib/x86_64-linux-gnu/libnvidia-ml.so.1", "run/nvidia/driver/usr"])
def test_the_simulator_refuses_a_node_with_a_driver(system, sign):
    (system.folder / "host" / sign).mkdir(parents=True)
    system.has("ndp-sim")
    said = system.run(ROOT / "deploy/image/ndp-sim-node.sh", system.folder / "host", system.folder / "sim", status=1)
    assert f"NVIDIA's driver (/{sign})" in said and not system.calls
