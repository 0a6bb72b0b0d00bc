"""GPUs in MIG mode while migStrategy is none."""

import pytest

from support.api.fleet import fleet
from support.sim.last_release import last_release, with_last_release
from support.sim.node import eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance

__all__ = ["fleet"]


@pytest.mark.parametrize("api", APIS)
def test_such_a_gpu_is_withheld_with_and_without_instances(node, api):
    node.up("dgx-a100")
    KINDS["kubeadm without the toolkit"].install(node.root)
    node.sim("mig --gpu 0 --mode on")
    node.partition(1, "3g.20gb*2")
    ndp = Instance(node, api, "--device-list-strategy=auto", "--mig-strategy=none", config=quick()).serve(6)
    withheld = ndp.plugin.conditions(reason="MigModeIgnored", blocks=True)
    assert {each["gpu"] for each in withheld} == {node.uuid(0), node.uuid(1)}
    assert all("to turn MIG off" in each["nextStep"] for each in withheld)
    assert ndp.dra or ndp.plugin.get("/readyz")[0] == 200
    node.ndp("release")
    node.sim("mig --gpu 0 --mode off")
    node.ndp("resume")
    ndp.plugin.until_healthy(node.uuid(0))


@pytest.mark.parametrize("instances", [False, True], ids=["empty", "divided"])
@pytest.mark.parametrize("api", APIS)
def test_with_cdi_such_a_gpu_costs_only_itself(node, api, instances):
    node.up("dgx-a100")
    KINDS["kubeadm with the toolkit"].install(node.root)
    node.sim("mig --gpu 0 --mode on")
    if instances:
        node.partition(0, "3g.20gb*2")
    ndp = Instance(node, api, "--device-list-strategy=cdi-cri", "--mig-strategy=none", config=quick()).serve(7)
    assert ndp.plugin.conditions(reason="NoCdiEntry", gpu=node.uuid(0), blocks=True)
    (mode,) = ndp.plugin.conditions(reason="MigModeIgnored", gpu=node.uuid(0))
    assert "to turn MIG off" in mode["nextStep"]
    eventually(lambda: ndp.plugin.get("/readyz")[0] == 200, "the pod is ready")


def test_why_names_the_mig_mode_as_the_cause(node, fleet):
    up_partitioned(node)
    plugin = node.start_plugin(config=quick())
    node.wait_for(capacity=2, allocatable=0)
    fleet.add_node("n1", 2, 0)
    fleet.add_plugin("n1", **plugin.status())
    fleet.add_pod("default/waits", phase="Pending")
    said = " ".join(fleet.run("why", "default/waits").split())
    assert "node n1 has GPUs in MIG mode" in said and "MIG_STRATEGY" in said, said


def up_partitioned(node):
    node.up("dgx-a100", "--gpus", "2")
    for gpu in range(2):
        node.partition(gpu, "3g.20gb*2")
    node.start_kubelet()


@with_last_release
def test_an_upgrade_passes_a_node_whose_gpus_the_last_release_advertises_in_vain(node):
    up_partitioned(node)
    with last_release():
        node.start_plugin()
    node.wait_for(allocatable=2)
    new = node.start_plugin()
    node.wait_for(allocatable=0)
    eventually(lambda: new.get("/readyz")[0] == 200, "the rollout continues")


def test_a_rollout_that_removes_the_strategy_stops_at_a_partitioned_node(node):
    up_partitioned(node)
    node.start_plugin("--mig-strategy=single")
    node.wait_for(allocatable=4)
    new = node.start_plugin()
    eventually(lambda: "withholds all GPUs (MigModeIgnored" in new.get("/readyz")[1], "the rollout stops")
    new.stop()
    node.wait_for(allocatable=4)
