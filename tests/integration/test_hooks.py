"""A CDI file names a hook only if it suits the GPU, and the node's program knows it and its flags."""

import dataclasses
import pathlib

import pytest
import yaml

from support.sim.mps import Mps
from support.sim.node import GPU, eventually
from support.sim.node_kinds import HOOKS, KINDS
from support.sim.pods import APIS, Instance, edits_of

K3S = KINDS["k3s with the toolkit"]
PROFILES = pathlib.Path(__file__).parents[2] / "sim/profiles"
COMPAT, CACHE = "enable-cuda-compat", "update-ldcache"


def loader_hooks(node, profile, strategy="auto", program=HOOKS):
    """By device, in the order in which they run."""
    dataclasses.replace(K3S, profile=profile, files=K3S.files | {"usr/bin/nvidia-ctk": program}).up(node)
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    node.start_kubelet()
    node.start_plugin(f"--device-list-strategy={strategy}")
    node.wait_for(endpoints=1)
    spec = node.cdi()
    return {device["name"]: [word for part in (spec, device) for hook in part["containerEdits"].get("hooks", [])
                             for word in hook["args"] if word in (COMPAT, CACHE)] for device in spec["devices"]}


@pytest.mark.parametrize("strategy", ["auto", "cdi-cri"])
@pytest.mark.parametrize(("profile", "wanted"), [("desktop", [CACHE]), ("pcie-t4", [COMPAT, CACHE])])
def test_a_geforce_keeps_the_libcuda_of_the_node(node, strategy, profile, wanted):
    assert loader_hooks(node, profile, strategy)[node.uuid(0)] == wanted


def test_a_geforce_does_not_take_the_newer_libcuda_from_the_other_gpus(node):
    profile = yaml.safe_load((PROFILES / "mixed.yaml").read_text())
    profile["gpus"][0]["brand"] = 5
    (node.dir / "profile.yaml").write_text(yaml.safe_dump(profile))
    hooks = loader_hooks(node, str(node.dir / "profile.yaml"))
    assert hooks[node.uuid(0)] == [CACHE]
    assert hooks[node.gpus()[-1]["uuid"]] == [COMPAT, CACHE]


@pytest.mark.parametrize("profile", ["orin", "thor"])
@pytest.mark.parametrize(("flags", "wanted"), [("host-driver-version", [CACHE]),
                                               ("host-cuda-version cuda-compat-container-root", [COMPAT, CACHE])])
def test_a_jetson_gets_no_flag_that_its_toolkit_lacks(node, profile, flags, wanted):
    assert loader_hooks(node, profile, program=f"{HOOKS} {flags}")["tegra"] == wanted


@pytest.mark.parametrize("has_shell", [True, False], ids=["shell", "no shell"])
@pytest.mark.parametrize("brand", [2, 5], ids=["common hooks", "hooks of each GPU"])
def test_cdi_mounts_restores_its_links_after_ldconfig(node, brand, has_shell):
    profile = yaml.safe_load((PROFILES / "mixed.yaml").read_text())
    profile["gpus"][0]["brand"] = brand
    (node.dir / "profile.yaml").write_text(yaml.safe_dump(profile))
    files = K3S.files | ({} if has_shell else {"usr/libexec/brush/allowed-programs/helper": ""})
    dataclasses.replace(K3S, profile=str(node.dir / "profile.yaml"), files=files).up(node)
    Instance(node, "device-plugin", "--device-list-strategy=auto")
    spec = eventually(node.cdi, "the CDI file is written")
    for device in spec["devices"]:
        words = [word for part in (spec, device) for hook in part["containerEdits"].get("hooks", [])
                 for word in hook["args"]]
        before, after = ({word for word in part if "::" in word and word.endswith((".so.0", ".so.1"))}
                         for part in (words[:words.index(CACHE)], words[words.index(CACHE):]))
        assert after == before != set()


def start_beside_mps(node, api, driver, config):
    K3S.up(node)
    node.sim("driver upgrade", "--version", driver)
    mps = Mps(node)
    mps.pipe.mkdir(parents=True)
    (mps.pipe.parent / ".started").touch()  # as NVIDIA's daemon does
    return Instance(node, api, "--device-list-strategy=cdi-mounts", *mps.plugin_args, config=config)


def admit(ndp, pod):
    return ndp.admit(pod, min(ndp.dra.devices()) if ndp.dra else "any")


def hooks_of(node, answer):
    return [word for hook in edits_of(node, answer)["hooks"] for word in hook["args"] if word in (COMPAT, CACHE)]


@pytest.mark.parametrize("api", APIS)
def test_a_pod_with_a_whole_gpu_keeps_its_libcuda_when_mps_is_enabled(node, api):
    config = {"devices": {"include": [0]}}
    ndp = start_beside_mps(node, api, "535.183.01", config).serve(1)
    whole = admit(ndp, "whole")
    node.write_config(config | {"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}})
    eventually(lambda: ndp.plugin.conditions(reason="HeldByPod"), "the shares wait for the pod")
    assert hooks_of(node, whole) == [COMPAT, CACHE]
    ndp.end("whole")
    eventually(lambda: not ndp.plugin.conditions(reason="HeldByPod") and ndp.offered() == 2, "the shares are free")
    assert hooks_of(node, admit(ndp, "client")) == [CACHE]


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize(("driver", "with_mps"), [("565.57.01", [CACHE]), ("570.86.15", [COMPAT, CACHE]),
                                                  ("575.57.08", [CACHE]), ("580.65.06", [COMPAT, CACHE])])
def test_a_client_of_an_older_mps_server_keeps_the_libcuda_of_the_node(node, api, driver, with_mps):
    def config(replicas):
        entry = {"name": GPU, "replicas": 2}
        return {"devices": {"include": [0]},
                "sharing": {"mps": {"resources": [entry | {"replicas": replicas}]},
                            "timeSlicing": {"resources": [entry]}}}

    def hooks_of_new_pod():
        hooks = hooks_of(node, admit(ndp, "pod"))
        ndp.end("pod")
        return hooks

    ndp = start_beside_mps(node, api, driver, config(4)).serve(4)
    assert hooks_of_new_pod() == with_mps
    node.write_config(config(100))  # too many for MPS
    eventually(lambda: ndp.offered() == 2, "it falls back to time-slicing")
    assert hooks_of_new_pod() == [COMPAT, CACHE]
