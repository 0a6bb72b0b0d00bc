"""The chart's first install on every kind of node, with each API that the kind supports."""

import contextlib
import dataclasses
import functools
import json
import os
import re
import shutil
import subprocess

import pytest
import yaml

from support import ROOT
from support.sim.driver_layouts import MULTIARCH
from support.sim.last_release import last_release, with_last_release
from support.sim.node import BIN, Node, eventually
from support.sim.node_kinds import KINDS
from support.sim.node_variants import USR_LOCAL, VARIANTS
from support.sim.pods import APIS, Instance, edits_of, missing_sources, on_node

ALL = KINDS | VARIANTS
# What the values in a kind's row of the manual change in the plugin's environment. None removes a variable.
OF_ROW = {"Jetson with k3s and containerd 1.7":
          {"DEVICE_LIST_STRATEGY": None, "WAIT_FOR_DRIVER": None, "DEVICE_ID_STRATEGY": "index"}}
# Of the README's image.
PATH = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin"]


def with_each_api(names):
    return pytest.mark.parametrize(("name", "api"), [
        (name, api) for name in names for api in APIS if api != "dra" or ALL[name].has_dra])


@functools.cache
def default_variables():
    """Those of the plugin's container, except its addresses."""
    objects = yaml.load_all((ROOT / "deploy/ndp-1.30.yaml").read_text(), yaml.CSafeLoader)
    pod = next(each for each in objects if each and each["kind"] == "DaemonSet")["spec"]["template"]["spec"]
    return {each["name"]: each["value"] for each in pod["containers"][0]["env"]
            if "value" in each and each["name"] not in ("AGENT_DIR", "LISTEN_ADDRESS")}


def install(node, kind, api):
    """Returns ndp, its variables, and its answer for a pod with one GPU."""
    dataclasses.replace(kind, has_class=kind.setting == "runtimeClassName=nvidia").up(node)
    env = {name: value for name, value in (default_variables() | OF_ROW.get(kind.name, {})).items() if value}
    ndp = Instance(node, api, env=env).serve(len(node.gpus()) or 1)
    return ndp, env, ndp.admit("gpu", "gpu-0")


def hook_words(edits):
    return [word for hook in edits["hooks"] for word in hook["args"]]


def found_in(node, edits, directories, *names):
    """The node's files that a container has under these names in these directories."""
    sources = {each["containerPath"]: each["hostPath"] for each in edits["mounts"]}
    links = {path: os.path.normpath(os.path.join(os.path.dirname(path), target))
             for word in hook_words(edits) if "::" in word for target, path in [word.split("::")]}
    found = set()
    for path in (f"{directory}/{name}" for directory in directories for name in names):
        while path in links and path not in sources:
            path = links[path]
        if path in sources:
            found.add(on_node(node, sources[path]))
    return found


def check_files(node, kind, edits):
    words = hook_words(edits)
    cached = [words[at + 1] for at, word in enumerate(words) if word == "--folder"]
    (libcuda,) = found_in(node, edits, [MULTIARCH, *cached], "libcuda.so.1", "libcuda.so.1.1")
    assert libcuda.is_relative_to(node.root / kind.driver_root[1:]) and libcuda.name.startswith("libcuda.so.")
    assert libcuda.read_bytes().startswith(b"\x7fELF\2"), "it is a library of 64 bits"
    has_smi = any(node.root.rglob("nvidia-smi"))
    assert [each.name for each in found_in(node, edits, PATH, "nvidia-smi")] == ["nvidia-smi"] * has_smi


def check_device_nodes(ndp, kind, answer):
    node = ndp.node
    given = {each["containerPath"]: each["hostPath"] for each in answer["devices"]}
    given |= {each["path"]: each.get("hostPath", each["path"])
              for each in edits_of(node, answer | {"devices": []})["deviceNodes"]}
    listed = [line.split()[0] for line in (node.root / kind.dev_root[1:] / "dev.list").read_text().splitlines()]
    assert given == {path: kind.dev_root.rstrip("/") + path for path in given if path in listed}
    if special := {"/dev/dxg", "/dev/nvhost-gpu", "/dev/nvmap"}.intersection(listed):
        assert special <= given.keys()
        return
    (minor,) = [gpu["minor"] for gpu in node.gpus() if gpu["uuid"] == held_gpu(ndp)]
    assert {path for path in given if re.fullmatch(r"/dev/nvidia(\d+|ctl|-uvm)", path)} == {
        f"/dev/nvidia{minor}", "/dev/nvidiactl", "/dev/nvidia-uvm"}


def held_gpu(ndp):
    if ndp.dra:
        return ndp.dra.devices()["gpu-0"]["attributes"]["uuid"]["string"]
    return eventually(lambda: [gpu["uuid"] for gpu in ndp.plugin.status()["gpus"] if gpu["pods"]][0], "a pod has it")


@with_each_api(ALL)
def test_the_pod_of_the_readme_gets_its_gpu_and_nothing_is_reported(node, name, api):
    kind = ALL[name]
    ndp, env, answer = install(node, kind, api)
    edits = edits_of(node, answer)
    assert ndp.way()["strategy"] == ("cdi-mounts" if ndp.dra else kind.strategy)
    assert missing_sources(node, edits) == []
    if ndp.way()["strategy"] == "envvar":
        by_index = env.get("DEVICE_ID_STRATEGY") == "index"
        assert answer["envs"]["NVIDIA_VISIBLE_DEVICES"] == ("0" if by_index else held_gpu(ndp))
        assert (edits["mounts"], answer["cdiDevices"]) == ([], [])
    else:
        check_files(node, kind, edits)
        check_device_nodes(ndp, kind, answer)

    eventually(lambda: ndp.plugin.get("/readyz")[0] == 200, "it is ready")
    doctor = subprocess.run([BIN / "ndp", "doctor", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}",
                             f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"],
                            env=os.environ | env, capture_output=True, text=True, timeout=60, check=False)
    assert doctor.returncode == 0 and "failure" not in doctor.stdout, doctor.stdout + doctor.stderr
    assert ndp.plugin.conditions() == []


def outcome(folder, kind, api):
    """What a first install on a new node chooses, offers and answers. Its UUIDs can depend on the folder's name."""
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir()
    with contextlib.closing(Node(folder)) as node:
        ndp, _, answer = install(node, kind, api)
        answer["envs"] = dict(sorted(answer["envs"].items()))  # a map has no order
        status = ndp.plugin.status()
        text = json.dumps({
            "roots": [status["settings"][key]["value"] for key in ["driver-root", "driver-root-ctr-path", "dev-root"]],
            "strategy": ndp.way()["strategy"],
            "devices": [[each["name"], [device["id"] for device in each["devices"]]] for each in status["resources"]],
            "slices": ndp.dra and ndp.dra.devices(),
            "answer": answer,
            "edits": edits_of(node, answer)})
    return json.loads(re.sub(r"nvidia-device-plugin_[\w-]+", "RANDOM", text))


@with_last_release
@with_each_api(name for name in ALL if ALL[name].profile != USR_LOCAL.profile)  # its simulator lacks that profile
def test_the_last_release_chooses_the_same_root_and_gives_the_same_answers(node, name, api):
    with last_release():
        then = outcome(node.dir / "new", ALL[name], api)
    now = outcome(node.dir / "new", ALL[name], api)
    assert now == then
    assert now["roots"][0] == ALL[name].driver_root
