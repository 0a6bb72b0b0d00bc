"""A runtime can create every mount and link of a container, with each layout of the driver, strategy and API."""

import dataclasses
import os
import pathlib

import pytest
import yaml

from support import ROOT
from support.sim.node import eventually
from support.sim.node_kinds import KINDS, TOOLKIT_CONFIG
from support.sim.node_variants import VARIANTS
from support.sim.pods import Instance, edits_of, on_node
from support.sim.record import replay

PLAIN = KINDS["kubeadm without the toolkit"]
_TOOLKIT = KINDS["kubeadm with the toolkit"]
TOOLKIT = dataclasses.replace(
    _TOOLKIT, files=_TOOLKIT.files | {TOOLKIT_CONFIG: "accept-nvidia-visible-devices-as-volume-mounts = true\n"})
RUNTIMES = {"plain": PLAIN, "toolkit": TOOLKIT}
OF_NVIDIA = ["envvar", "volume-mounts", "cdi-annotations", "cdi-cri"]
OF_NDP = ["driver-mounts", "cdi-mounts", "dra"]
PROFILES = {file.stem: yaml.safe_load(file.read_text()) for file in sorted((ROOT / "sim/profiles").glob("*.yaml"))}


def platform(kind):
    return PROFILES[kind.profile].get("platform", "nvml")


def layouts():
    """One machine for each arrangement of the driver's files."""
    machines = [*(KINDS | VARIANTS).values(),
                *(dataclasses.replace(PLAIN, name=name, profile=name) for name in PROFILES)]
    found = {}
    for kind in machines:
        profile = PROFILES[kind.profile]
        files = [profile.get(key) for key in ("driverRoot", "driverLayout")]
        has_nvml = bool(profile.get("driver"))
        found.setdefault((platform(kind), has_nvml, *files, kind.driver_root, kind.layout), kind)
    return [kind for kind in found.values() if platform(kind) != "none"]


def ways(is_nvml=True):
    """Tegra and WSL work only with NVIDIA's strategies."""
    own = [(runtime, way) for runtime in RUNTIMES for way in OF_NDP] if is_nvml else []
    return [("toolkit", way) for way in OF_NVIDIA] + own


def in_image(path):
    """Most images have these directories as links."""
    path = os.path.normpath(path).replace("/var/run/", "/run/", 1)
    return "/usr" + path if path.startswith(("/lib/", "/lib64/", "/bin/", "/sbin/")) else path


def impossible(node, edits):
    """The mounts and links that lie below a read-only mount or a mounted file."""
    mounts = {in_image(each["containerPath"]): each for each in edits["mounts"]}
    links = [in_image(word.rpartition("::")[2]) for hook in edits["hooks"] for word in hook["args"] if "::/" in word]

    def takes_entries(mount):
        is_read_only = mount.get("readOnly") or "ro" in mount.get("options", [])
        return not is_read_only and on_node(node, mount["hostPath"]).is_dir()

    return [path for path in [*mounts, *links] for parent in map(str, pathlib.PurePath(path).parents)
            if parent in mounts and not takes_entries(mounts[parent])]


def check(node, way, **more):
    api, args = ("dra", []) if way == "dra" else ("device-plugin", [f"--device-list-strategy={way}"])
    ndp = Instance(node, api, *args, **more)
    ndp.serve(eventually(lambda: len(ndp.plugin.status()["resources"][0]["devices"]), "it has devices"))
    answer = ndp.admit("pod", "gpu-0")
    annotated = [name for names in answer.get("annotations", {}).values() for name in names.split(",")]
    edits = edits_of(node, answer | {"cdiDevices": answer["cdiDevices"] + annotated})
    assert impossible(node, edits) == []
    has_libcuda = any("/libcuda.so." in each["containerPath"] for each in edits["mounts"])
    assert has_libcuda == (way not in ("envvar", "volume-mounts"))


@pytest.mark.parametrize(("kind", "runtime", "way"), [
    pytest.param(kind, runtime, way, id=f"{kind.name}-{runtime}-{way}")
    for kind in layouts() for runtime, way in ways(platform(kind) == "nvml")])
def test_simulated_layouts(node, kind, runtime, way):
    chosen = RUNTIMES[runtime]
    dataclasses.replace(kind, files=chosen.files, nvidia_is_default=chosen.nvidia_is_default).up(node)
    check(node, way)


@pytest.mark.parametrize("file", sorted((ROOT / "tests/recordings").glob("*.jsonl")), ids=lambda file: file.stem)
@pytest.mark.parametrize(("runtime", "way"), ways())
def test_recorded_layouts(node, file, runtime, way):
    driver_root = replay(node, file)
    RUNTIMES[runtime].install(node.root)
    check(node, way, driver_root=driver_root, config={"health": {"kernelLog": False}})


def test_the_check_finds_each_kind_of_obstacle(node):
    node.up("pcie-t4")
    directory, file = {"hostPath": "/usr/bin"}, {"hostPath": "/usr/bin/nvidia-smi"}
    edits = {"mounts": [directory | {"containerPath": "/a", "readOnly": True}, file | {"containerPath": "/a/b/file"},
                        directory | {"containerPath": "/usr/lib/c", "options": ["ro"]},
                        file | {"containerPath": "/d"}, file | {"containerPath": "/d/file"},
                        directory | {"containerPath": "/writable"}, file | {"containerPath": "/writable/file"}],
             "hooks": [{"args": ["create-symlinks", "--link", "target::/lib/c/link", "--link", "target::/ab"]}]}
    assert impossible(node, edits) == ["/a/b/file", "/d/file", "/usr/lib/c/link"]
