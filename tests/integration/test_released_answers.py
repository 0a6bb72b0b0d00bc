"""Containers get what they got from the last release, and all stored answers still work. See released/README.md."""

import json
import os
import pathlib
import platform
import re

import pytest

from support.sim.node import GPU
from support.sim.node_kinds import KINDS, TOOLKIT_CONFIG, put
from support.sim.released import LAST, samples

RECORD = os.environ.get("NDP_RECORD_RELEASE")


def name_of_sample(strategy):
    return f"answer-{strategy.replace(',', '-and-')}.json"


def stored_answers(strategy):
    """Those of every release. The kubelet keeps them for running pods."""
    return {release: json.loads(text) for release, text in samples(name_of_sample(strategy)).items()}


def then_and_now(node, strategy, kind="k3s with the toolkit"):
    """The answer for the second GPU, and the CDI file."""
    KINDS[kind].up(node)
    put(node.root, {TOOLKIT_CONFIG: "accept-nvidia-visible-devices-as-volume-mounts = true\n"})
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    node.start_kubelet()
    node.start_plugin(f"--device-list-strategy={strategy}")
    node.wait_for(allocatable=4)
    answer = node.do("raw-allocate", resource=GPU, devices=[node.uuid(1)])["response"]
    text = json.dumps({"answer": answer, "cdi": node.cdi()}, sort_keys=True).replace(platform.machine(), "x86_64")
    text = re.sub(r"nvidia-device-plugin_[\w-]+", "nvidia-device-plugin_RANDOM", text)
    sample = pathlib.Path(RECORD or LAST, name_of_sample(strategy))
    if RECORD:
        sample.write_text(text + "\n")
    return json.loads(sample.read_text()), json.loads(text)


@pytest.mark.parametrize("strategy", ["envvar", "volume-mounts", "cdi-cri", "cdi-annotations", "volume-mounts,cdi-cri"])
def test_nvidias_strategies_answer_the_same(node, strategy):
    then, now = then_and_now(node, strategy)
    if strategy == "volume-mounts,cdi-cri":  # 0.14 had a mount that older toolkits take for the name of a GPU
        edits = then["cdi"]["containerEdits"]
        edits["mounts"] = [each for each in edits["mounts"]
                           if each["containerPath"] != "/var/run/nvidia-container-devices/void"]
    assert now == then


def test_driver_mounts_gives_all_that_it_gave(node):
    then, now = (each["answer"] for each in then_and_now(node, "driver-mounts"))
    assert then["envs"].items() <= now["envs"].items()
    for kind in "mounts", "devices":
        assert {each["containerPath"] for each in then[kind]} <= {each["containerPath"] for each in now[kind]}
    for release, stored in stored_answers("driver-mounts").items():
        own = [path for mount in stored["answer"]["mounts"]
               if (path := mount["hostPath"].partition("/device-plugins/")[2])]
        assert own and all((node.kubelet_dir / path).exists() for path in own), release


@pytest.mark.parametrize("strategy", ["auto", "cdi-mounts", "cdi-cri", "cdi-annotations", "volume-mounts,cdi-cri"])
def test_the_cdi_names_of_every_release_still_lead_to_the_same_gpus(node, strategy):
    def names(sample):
        return {*sample["answer"]["cdiDevices"], *sample["answer"]["annotations"].values()}

    def nodes_by_name(sample):
        return {f"{sample['cdi']['kind']}={each['name']}": each["containerEdits"]["deviceNodes"]
                for each in sample["cdi"]["devices"]}

    _, now = then_and_now(node, strategy)
    for release, then in stored_answers(strategy).items():
        assert now["answer"]["cdiDevices"] == then["answer"]["cdiDevices"], release
        assert names(now) == names(then) and names(then) & nodes_by_name(now).keys(), release
        assert nodes_by_name(now) == nodes_by_name(then), release


@pytest.mark.parametrize("strategy", ["auto", "cdi-mounts"])
def test_cdi_mounts_gives_each_path_that_it_gave_as_a_mount_or_a_link(node, strategy):
    def file_of(path):
        return os.path.realpath(node.root / path.replace("x86_64", platform.machine())[1:])

    then, now = (each["cdi"]["containerEdits"] for each in then_and_now(node, strategy))
    sources = {each["containerPath"]: each["hostPath"] for each in now["mounts"]}
    links = {path: os.path.normpath(os.path.join(os.path.dirname(path), target)) for hook in now["hooks"]
             for word in hook["args"] if "::" in word for target, path in [word.split("::")]}
    for mount in then["mounts"]:
        path = mount["containerPath"]
        while path in links:
            path = links[path]
        assert file_of(sources[path]) == file_of(mount["hostPath"])
    assert {each.split("=")[0] for each in then["env"]} <= {each.split("=")[0] for each in now["env"]}


def test_the_files_that_running_containers_have_mounted_stay(node):
    then_and_now(node, "cdi-mounts")
    found = {str(path.relative_to(node.kubelet_dir)): f"-> {path.readlink()}" if path.is_symlink() else path.read_text()
             for path in node.kubelet_dir.glob(".ndp-*-v1/**/*")
             if re.search("/.ndp-(mounts|cuda-links)-v1/", str(path)) and (path.is_symlink() or path.is_file())}
    text = json.dumps(found, sort_keys=True, indent=1).replace(platform.machine(), "x86_64")
    if RECORD:
        pathlib.Path(RECORD, "own-mounts.json").write_text(text + "\n")
    for release, stored in samples("own-mounts.json").items():
        then = json.loads(stored)
        assert then and then.items() <= json.loads(text).items(), release
