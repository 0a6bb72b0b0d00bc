"""GPUs in MIG mode while migStrategy is none."""

import pytest

from support.sim.node import eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance


@pytest.mark.parametrize("api", APIS)
def test_one_without_instances_is_withheld_and_one_with_them_comes_last(node, api):
    node.up("dgx-a100")
    KINDS["kubeadm without the toolkit"].install(node.root)
    node.sim("mig --gpu 0 --mode on")
    node.partition(1, "3g.20gb*2")
    node.sim("set --gpu 2 --pcie-lanes 8")
    ndp = Instance(node, api, "--device-list-strategy=auto", "--mig-strategy=none", config=quick())
    # CDI has no entry for either of them.
    ndp.serve(6 if ndp.dra else 7)
    (empty,) = ndp.plugin.conditions(reason="MigModeIgnored", blocks=True)
    assert empty["gpu"] == node.uuid(0) and "to turn MIG off" in empty["nextStep"]
    eventually(lambda: ndp.plugin.conditions(reason="PcieLinkNarrow"), "GPU 2 is slow")

    if not ndp.dra:
        assert ndp.plugin.get("/readyz")[0] == 200
        given = [ndp.admit(f"pod{each}", "")["envs"]["NDP_VISIBLE_DEVICES"] for each in range(7)]
        assert given[-2:] == [node.uuid(2), node.uuid(1)]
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
