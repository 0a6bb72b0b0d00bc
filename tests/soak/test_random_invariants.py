"""Each invariant of the random rounds holds for a good observation, and fails for one with a single fault."""

import pytest

from support.sim.node import GPU, node
from support.sim.smi import Smi
from support.soak import invariants
from support.soak.holders import DRA, Holder, Offer
from support.soak.invariants import History, Reset
from support.soak.plan import make_plan
from support.soak.watch import Watch

__all__ = ["node"]

WHOLE = {"uuid": "GPU-a", "migMode": False, "mig": []}
DIVIDED = {"uuid": "GPU-b", "migMode": True, "mig": [{"uuid": "MIG-1", "profile": "7g.80gb"}]}
EMPTY = DIVIDED | {"mig": []}
WANTED = [None, ["7g.80gb"]]
BOTH, ONE = Offer(GPU, frozenset({"GPU-a::0", "MIG-1"})), Offer(GPU, frozenset({"MIG-1"}))


def status(state="pending", reason=None):
    conditions = [{"reason": reason, "gpu": "GPU-b", "message": "", "blocks": True}] if reason else []
    return {"migLayout": {"name": "mine", "state": state}, "conditions": conditions}


@pytest.mark.parametrize(("gpus", "resets", "destroyed", "found"), [
    ([WHOLE, DIVIDED], [Reset("GPU-c", True)], set(), 0),
    ([WHOLE, EMPTY], [], set(), 1),
    ([WHOLE, EMPTY], [], {"MIG-1"}, 0),
    ([WHOLE | {"migMode": True}, DIVIDED], [], set(), 1),
    ([WHOLE, DIVIDED], [Reset("GPU-a", False)], set(), 1),
    ([WHOLE, DIVIDED], [Reset("GPU-b", True)], set(), 1),
])  # fmt: skip
def test_a_held_device_that_is_changed_is_found(gpus, resets, destroyed, found):
    holders = [Holder("train", GPU, ("GPU-a::0", "MIG-1"))]
    assert len(list(invariants.held_devices_changed(holders, gpus, resets, History(destroyed=destroyed)))) == found


@pytest.mark.parametrize(("offers", "complete", "found"), [
    ([BOTH], True, 0), ([BOTH, ONE, BOTH], False, 1), ([], False, 0), ([], True, 1),
    ([BOTH._replace(resource="nvidia.com/other")], True, 1),
])  # fmt: skip
def test_a_good_gpu_that_is_withheld_for_a_moment_is_found(offers, complete, found):
    history = History(spared={"GPU-a": {"GPU-a::0": GPU}})
    assert len(list(invariants.good_gpus_withheld(offers, history, complete))) == found


@pytest.mark.parametrize(("offer", "reason", "wanted", "found"), [
    (BOTH, None, WANTED, 0), (BOTH, None, None, 0), (ONE, None, WANTED, 1), (BOTH, "Fenced", WANTED, 1),
    (BOTH, None, [None, None], 1), (Offer(GPU, BOTH.healthy | {"MIG-old"}), None, WANTED, 1),
])  # fmt: skip
def test_a_node_that_is_not_as_wanted_is_found(offer, reason, wanted, found):
    assert len(list(invariants.not_as_wanted([offer], [WHOLE, DIVIDED], status(reason=reason), wanted))) == found


@pytest.mark.parametrize(("said", "around", "history", "found"), [
    (status("success"), [WANTED, WANTED], History(), 0),
    (status("success"), [WANTED, [None, []]], History(), 0),
    (status("success"), [[None, []], [None, []]], History(), 1),
    (status("success", "Maintenance"), [[None, []], [None, []]], History(), 0),
    (status("success"), [[None, []], [None, []]], History(unnoticed={"GPU-b"}), 0),
    (status("failed"), [WANTED, WANTED], History(), 1),
    (status("failed", "MigLayoutRefused"), [WANTED, WANTED], History(bad_layout=True), 0),
    (status(reason="MigLayoutRefused"), [WANTED, WANTED], History(), 1),
    (status("failed", "MigChangeFailed"), [WANTED, WANTED], History(may_fail={"GPU-b"}), 0),
    (status("failed", "MigChangeFailed"), [WANTED, WANTED], History(may_fail={"GPU-a"}), 1),
])  # fmt: skip
def test_a_false_report_of_a_layout_is_found(said, around, history, found):
    reports = invariants.false_layout_reports(said, around, [WHOLE, DIVIDED], {"mine": WANTED}, history)
    assert len(list(reports)) == found


@pytest.mark.parametrize(("reason", "said_reset", "worked", "may_fail", "found"), [
    (None, {"GPU-b"}, True, set(), 0), (None, {"GPU-b"}, False, set(), 1), (None, {"GPU-a"}, True, set(), 1),
    ("ResetFailed", set(), False, set(), 0), ("ResetFailed", set(), True, set(), 1),
    ("ResetFailed", set(), True, {"GPU-b"}, 0),
])  # fmt: skip
def test_a_false_report_of_a_reset_is_found(reason, said_reset, worked, may_fail, found):
    resets, history = [Reset("GPU-b", worked)], History(may_fail=may_fail)
    assert len(list(invariants.false_reset_reports(status(reason=reason), said_reset, resets, history))) == found


@pytest.mark.parametrize(("claimed", "held", "offer", "found"), [
    ("MIG-1", "MIG-2", Offer(GPU, frozenset({"GPU-a"})), 0), ("MIG-1", "MIG-2", ONE._replace(api=DRA), 0),
    ("MIG-1", "MIG-2", ONE, 1), ("GPU-a", "GPU-a::0", ONE, 1), ("MIG-2", "GPU-b", ONE, 1), ("GPU-b", "GPU-a", ONE, 1),
])  # fmt: skip
def test_a_gpu_that_both_apis_have_is_found(claimed, held, offer, found):
    holders = [Holder("new", DRA, (claimed,), DRA), Holder("old", GPU, (held,))]
    parents = {"MIG-1": "GPU-b", "MIG-2": "GPU-b"}
    assert len(list(invariants.given_through_both_apis(holders, [offer], parents))) == found


def test_what_happens_on_a_node_reaches_the_invariants(node):
    node.up("a30", "--gpus", "2")
    for gpu in 0, 1:
        node.partition(gpu, "4g.24gb")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=single")
    node.wait_for(allocatable=2)
    node.allocate(2)
    seen = Watch(node, Smi(node), make_plan(2))
    seen.spare_all()
    seen.check([plugin], quick=False)
    node.ndp("health", "fence", "1", "--reason=the plan does not know of it")
    node.wait_for(allocatable=1)
    node.ndp("health", "unfence", "1")
    node.wait_for(allocatable=2)
    with pytest.raises(AssertionError, match="a good GPU was withheld"):
        seen.check([plugin], quick=False)
    node.sim("mig --gpu 0 --profiles 2g.12gb*2")
    with pytest.raises(AssertionError, match="a held device was changed"):
        seen.check([plugin], quick=False)


def test_the_rounds_of_ci_mix_single_and_its_layouts_with_everything_else():
    plans = [plan for plan in map(make_plan, range(1, 31)) if plan.contained and plan.machine.divisions]
    steps = [step for plan in plans if "single" in str(plan.config) for step in plan.steps]
    seen = {step.action for step in steps} | {step.what["command"] for step in steps if step.action == "ndp"}
    assert {"layout", "spoil_layout", "until_reset", "release", "sim", "fence", "fill", "signal", "reboot", "start",
            "service"} <= seen  # fmt: skip


def test_the_rounds_of_ci_mix_claims_with_changes_of_gpus_and_of_the_api():
    steps = [step for plan in map(make_plan, range(1, 31)) if plan.claims for step in plan.steps]
    assert {"layout", "until_reset", "reboot", "service", "late_claims"} <= {step.action for step in steps}
    assert len({str(step.what) for step in steps if step.action == "api"}) == 4
