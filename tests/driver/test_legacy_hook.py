"""Real containers start beside a lost GPU, under NVIDIA's runtime with a model of its legacy hook."""

import pathlib
import shutil

import pytest

from support.realnvml import images
from support.realnvml.containers import ContainerNode, install_toolkit
from support.realnvml.machine import RELEASE, uuid
from support.sim.node import GPU, eventually

pytestmark = pytest.mark.long


def starts(node, **more):
    job = node.job({GPU: 1}, **more)
    printed, (given,) = node.result(job)
    assert printed.endswith("END 0") and given in printed, printed


def conditions(node, reason):
    return [each for each in node.status()["conditions"] if each["reason"] == reason]


@pytest.fixture
def legacy(machine):
    machine.boot("550", gpus=4)
    install_toolkit("legacy")
    shutil.copy(pathlib.Path(__file__).with_name("legacy-hook.sh"), "/usr/bin/nvidia-container-runtime-hook")
    return ContainerNode(machine, "nvidia")


def test_auto_starts_pods_beside_a_lost_gpu(machine, legacy):
    legacy.install()
    assert legacy.status()["deviceList"]["strategy"] == "envvar"
    starts(legacy)
    machine.lose(3)
    eventually(lambda: legacy.advertised()[GPU] == [uuid(gpu) for gpu in range(3)], "only the lost GPU is withheld")
    starts(legacy, image=images.CUDA)
    printed, _ = legacy.result(legacy.job({}, image=images.CUDA))
    assert "gpu is lost" in printed, "the hook does fail"


@RELEASE
def test_envvar_withholds_the_others_until_the_cure(machine, legacy):
    # The model of the hook gives a container without privileges no device nodes.
    legacy.install(deviceListStrategy="envvar", nvidiaDriverRoot="/", compatWithCPUManager=True)
    machine.lose(3)
    eventually(lambda: not legacy.advertised().get(GPU), "no GPU is offered")
    assert conditions(legacy, "LegacyHookFails")
    legacy.install(devicePlugin={"env": {"NVIDIA_VISIBLE_DEVICES": "void"}})
    eventually(lambda: len(legacy.advertised()[GPU]) == 3, "the others are back")
    starts(legacy)
