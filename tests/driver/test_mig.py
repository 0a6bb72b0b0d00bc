"""MIG changes on the real NVML: by ndp's layouts, and by the real nvidia-smi beside ndp."""

import pytest

from support.realdriver import BRANCHES
from support.realnvml.apis import APIS, DevicePluginApi
from support.realnvml.machine import RELEASE, SLOW_BRANCHES, uuid
from support.sim.mig_layouts import MIG, config, on, own, until_condition, until_state
from support.sim.node import eventually, open_files

MIXED = "--mig-strategy=mixed"


def profiles(machine):
    return [gpu.profiles() if gpu.mig_on else None for gpu in machine.gpus]


def counts(served):
    healthy = {name.removeprefix(MIG): sum(device["health"] == "Healthy" for device in resource["devices"])
               for name, resource in served.node.resources().items()}
    return {name: count for name, count in healthy.items() if count}


def until_it_offers_what_exists(machine, served):
    whole = {uuid(number) for number, gpu in enumerate(machine.gpus) if not gpu.mig_on}
    served.until_offered(machine.mig_uuids() | whole)


@pytest.mark.long
@pytest.mark.parametrize(("branch", "api"), [
    ("535", "device-plugin"), ("550", "dra"),
    pytest.param("535", "dra", marks=RELEASE), pytest.param("550", "device-plugin", marks=RELEASE)])
def test_one_layout_after_another(machine, branch, api):
    served = APIS[api](machine.boot(branch, gpus=2)).start(MIXED, config=config("all-1g.10gb"))
    shared = own(served.node, on("1c.3g.40gb: 3, 1g.10gb+me: 1, 1g.20gb: 1", gpus=[1]))
    for settings, wanted in [
        (config("all-1g.10gb"), [["1g.10gb"] * 7] * 2),
        (config("all-balanced"), [["1g.10gb", "1g.10gb", "2g.20gb", "3g.40gb"]] * 2),
        (shared, [["1g.10gb", "1g.10gb", "2g.20gb", "3g.40gb"], ["1g.10gb+me", "1g.20gb", *["3g.40gb"] * 3]]),
        (config("all-disabled"), [None, None]),
    ]:
        served.node.write_config(settings)
        until_state(served.plugin, settings["mig"]["layout"])
        assert profiles(machine) == wanted
        until_it_offers_what_exists(machine, served)
    served.node.ndp("release")
    assert [path for path in open_files(served.plugin) if path.startswith("/dev/nvidia")] == []


@pytest.mark.long
@pytest.mark.parametrize("branch", SLOW_BRANCHES)
def test_a_layout_waits_for_a_pod_and_returns_after_a_reset(machine, branch):
    served = DevicePluginApi(machine.boot(branch, gpus=1)).start(MIXED, config=config("all-7g.80gb"))
    served.until_offered(1)
    served.node.allocate(1, MIG + "7g.80gb", pod="training")
    served.node.write_config(config("all-3g.40gb"))
    until_condition(served.plugin, "training")
    assert profiles(machine) == [["7g.80gb"]]
    served.end_pod("training")
    eventually(lambda: counts(served) == {"3g.40gb": 2}, "the new devices are offered")

    served.node.ndp("reset", "0")
    assert machine.gpus[0].resets == 1
    eventually(lambda: profiles(machine) == [["3g.40gb"] * 2], "the layout is back")
    until_it_offers_what_exists(machine, served)


@pytest.mark.long
@pytest.mark.parametrize("branch", BRANCHES)
def test_an_ampere_gpu_gets_the_mode_with_a_reset(machine, branch):
    machine.boot(branch, gpus=1).gpus[0].is_ampere = True
    served = DevicePluginApi(machine).start(MIXED, config=config("all-3g.40gb"))
    eventually(lambda: counts(served) == {"3g.40gb": 2}, "the devices are offered")
    assert machine.gpus[0].resets == 1


@pytest.mark.long
@pytest.mark.parametrize(("branch", "env", "silent"), [
    ("535", {}, False), ("550", {}, False), ("550", {"DP_DISABLE_HEALTHCHECKS": "all"}, False), ("550", {}, True)],
    ids=["535", "550", "without health checks", "without events"])
def test_an_instance_that_another_program_replaces_gets_its_new_profile(machine, branch, env, silent):
    """The new instance has the same IDs and UUID, and ndp is stopped meanwhile, so no scan sees the gap."""
    machine.boot(branch, gpus=1).partition(0, "1g.20gb:0")
    machine.kernel.silent_mig_changes = silent
    served = DevicePluginApi(machine).start(MIXED, config={"rescanInterval": "1s"}, env=env)
    eventually(lambda: counts(served) == {"1g.20gb": 1}, "the first device is offered")
    before = machine.mig_uuids()
    with machine.paused(served.plugin.process):
        for change in "-dci", "-dgi", "-cgi 2g.20gb:0 -C":
            machine.smi(f"mig {change}")
    assert machine.mig_uuids() == before
    eventually(lambda: counts(served) == {"2g.20gb": 1}, "the new device is offered")


@pytest.mark.long
@pytest.mark.parametrize("branch", BRANCHES)
def test_without_new_device_nodes_a_layout_works_or_changes_nothing(machine, branch):
    """NVreg_ModifyDeviceFiles=0. NVML opens a node for each instance, and may not make it."""
    served = DevicePluginApi(machine.boot(branch, gpus=1, fixed_nodes=True)).start(MIXED, config=config("all-3g.40gb"))
    eventually(lambda: served.plugin.status()["migLayout"]["state"] in ("success", "failed"), "the layout ends")
    if served.plugin.status()["migLayout"]["state"] == "success":
        eventually(lambda: counts(served) == {"3g.40gb": 2}, "the devices are offered")
    else:
        assert profiles(machine) == [None] and served.plugin.conditions("ModifyDeviceFiles")
        served.until_offered({uuid(0)})

    served.node.write_config(config("all-disabled"))
    until_state(served.plugin, "all-disabled")
    served.until_offered({uuid(0)})
