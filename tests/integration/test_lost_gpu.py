"""NVIDIA's legacy hook starts no container beside a lost GPU. tests/driver has real containers for that."""

import dataclasses

import pytest

from support.sim.node import GPU, eventually, quick
from support.sim.node_kinds import CDI, HOOKS, KINDS, TOOLKIT_CONFIG
from support.sim.pods import Instance, edits_of
from support.sim.service import start_service

AUTO = "--device-list-strategy=auto"
WITH_CDI, WITHOUT_CDI = "kubeadm with the toolkit", "AKS"
OLD_HOOKS = HOOKS.replace("disable-device-node-modification", "")


def mode(name):
    return {TOOLKIT_CONFIG: 'accept-nvidia-visible-devices-as-volume-mounts = true\n'
                            f'[nvidia-container-runtime]\nmode = "{name}"\n'}


def up(node, files, kind=WITH_CDI):
    dataclasses.replace(KINDS[kind], files=KINDS[kind].files | files).up(node)


def lose(node, ndp, offered=3):
    node.sim("gpu --gpu 3 --state lost")
    ndp.plugin.until_unhealthy(node.uuid(3))
    eventually(lambda: ndp.offered() == offered, f"{offered} GPUs are offered")


def visible(node, answer):
    return dict(each.split("=", 1) for each in edits_of(node, answer)["env"])["NVIDIA_VISIBLE_DEVICES"]


@pytest.mark.parametrize(("files", "kind", "strategy"), [
    (mode("legacy"), WITH_CDI, CDI),
    (mode("legacy"), WITHOUT_CDI, "driver-mounts"),
    (mode("auto") | {"usr/bin/nvidia-ctk": OLD_HOOKS}, WITH_CDI, CDI),
    ({TOOLKIT_CONFIG: "[damaged"}, WITH_CDI, CDI),
    (mode("auto"), WITH_CDI, "envvar"),
    (mode("jit-cdi") | {"usr/bin/nvidia-ctk": OLD_HOOKS}, WITH_CDI, "envvar"),
], ids=["legacy", "no CDI", "old toolkit", "unknown", "new toolkit", "other mode"])
def test_auto_takes_mounts_only_while_a_gpu_is_lost(node, files, kind, strategy):
    up(node, files, kind)
    ndp = Instance(node, "device-plugin", AUTO, config=quick()).serve(4)
    node.await_events()
    node.xid(2, 48)
    ndp.plugin.until_unhealthy(node.uuid(2))
    assert ndp.way()["strategy"] == "envvar"
    lose(node, ndp, offered=2)
    answer = ndp.admit("beside", "")
    assert ndp.way()["strategy"] == strategy and (visible(node, answer) == "void") == (strategy != "envvar")
    assert ndp.plugin.get("/readyz")[0] == 200
    edits = edits_of(node, answer)

    node.sim("gpu --gpu 3 --state ok")
    node.ndp("health", "clear", node.uuid(3))
    eventually(lambda: ndp.way()["strategy"] == "envvar" and ndp.offered() == 3, "all is as before")
    assert edits_of(node, answer) == edits and not ndp.plugin.conditions(reason="OutdatedAllocation")


@pytest.mark.parametrize("stall", ["fault --gpu 3 --xid 119", "gpu --gpu 3 --state hung"])
def test_a_stalled_gpu_changes_auto_too(node, stall):
    up(node, mode("legacy"))
    ndp = Instance(node, "device-plugin", AUTO, config=quick(watchdog="3s")).serve(4)
    node.await_events()
    stalled = node.uuid(3)
    node.sim(stall)
    ndp.plugin.until_unhealthy(stalled)
    assert ndp.way()["strategy"] == CDI


@pytest.mark.parametrize("strategy", ["envvar", "volume-mounts"])
def test_the_others_are_withheld_if_the_hook_must_stay(node, strategy):
    def settings(name):
        return quick() | {"flags": {"plugin": {"deviceListStrategy": name}}}

    up(node, mode("legacy"))
    old = Instance(node, "device-plugin", config=settings(strategy)).serve(4)
    lose(node, old, offered=0)
    (condition,) = old.plugin.conditions(reason="LegacyHookFails", resource=GPU)
    assert "reboot" in condition["nextStep"] and "auto" in condition["nextStep"]
    assert "devicePlugin.env.NVIDIA_VISIBLE_DEVICES=void" in condition["nextStep"]
    assert [gpu["faulty"] for gpu in old.plugin.status()["gpus"]] == [False, False, False, True]

    new = Instance(node, "device-plugin", config=settings(strategy))
    eventually(lambda: new.plugin.get("/readyz")[0] == 200, "a new pod takes over")
    assert new.plugin.conditions(reason="LegacyHookFails")
    old.plugin.stop()
    node.write_config(settings("auto"))
    new.serve(3)
    assert new.way()["strategy"] == CDI


def test_the_gpu_operator_without_cdi_can_use_auto(node):
    up(node, mode("legacy"))
    ndp = Instance(node, "device-plugin", "--device-list-strategy=envvar", config=quick(),
                   env={"DEPLOYED_BY": "gpu-operator"}).serve(4)
    lose(node, ndp, offered=0)
    (condition,) = ndp.plugin.conditions(reason="LegacyHookFails")
    assert "DEVICE_LIST_STRATEGY=auto" in condition["nextStep"]


def test_the_gpu_operator_with_cdi_is_not_told_to_use_auto(node):
    up(node, mode("legacy"), WITHOUT_CDI)
    ndp = Instance(node, "device-plugin", "--device-list-strategy=envvar,cdi-annotations", config=quick(),
                   env={"DEPLOYED_BY": "gpu-operator"}).serve(4)
    lose(node, ndp, offered=0)
    (condition,) = ndp.plugin.conditions(reason="LegacyHookFails")
    assert condition["nextStep"] == "drain and reboot the node"


@pytest.mark.parametrize(("files", "api"), [({TOOLKIT_CONFIG: "[damaged"}, "device-plugin"), (mode("legacy"), "dra")])
def test_nothing_is_withheld_in_doubt_or_from_claims(node, files, api):
    up(node, files)
    ndp = Instance(node, api, "--device-list-strategy=envvar", config=quick()).serve(4)
    lose(node, ndp)
    assert not ndp.plugin.conditions(reason="LegacyHookFails")


def test_auto_keeps_the_hook_if_mounts_would_not_work(node):
    up(node, mode("legacy"))
    # Only the hook of such a toolkit would create the node.
    (node.root / "usr/lib64").mkdir(exist_ok=True)
    (node.root / "usr/lib64/libnvidia-container.so.1").symlink_to("libnvidia-container.so.1.17.8")
    node.remove_device("/dev/nvidia-uvm")
    ndp = Instance(node, "device-plugin", AUTO, config=quick()).serve(4)
    lose(node, ndp, offered=0)
    assert ndp.way()["strategy"] == "envvar"
    assert "1.18" in ndp.plugin.conditions(reason="LegacyHookFails")[0]["nextStep"]


def test_the_service_follows_the_auto_of_its_pod(node):
    up(node, mode("legacy"), WITHOUT_CDI)
    Instance(node, "device-plugin", AUTO, config=quick()).serve(4)
    service = start_service(node)
    eventually(lambda: service.status()["deviceList"]["strategy"] == "envvar", "it has the pod's choice")
    node.sim("gpu --gpu 3 --state lost")
    service.until_unhealthy(node.uuid(3))
    node.wait_for(allocatable=3)
    assert visible(node, node.allocate(1)["response"]) == "void"
