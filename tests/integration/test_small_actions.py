"""One bad workload or one wrong check must not cost GPU after GPU, or node after node."""

import contextlib
import json
import signal

import pytest

from support.api.agent import share
from support.api.fleet import fleet
from support.sim import claims
from support.sim.dra import Dra
from support.sim.last_release import last_release, with_last_release
from support.sim.mps import Mps
from support.sim.node import GPU, LASTING, eventually, quick

__all__ = ["fleet"]

MIN_AGE = {"dra": {"evict": True}}  # ten minutes by default
LONG_AGO = "2020-01-01T00:00:00.000Z"


def until_spared(dra, *names):
    """All devices have a taint, and only these lack NoExecute."""
    eventually(lambda: {name for name in dra.devices() if "NoExecute" not in str(dra.taints()[name])} == set(names),
               f"only {names} lack NoExecute")


def set_prepared_at(node, **times):
    file = node.kubelet_dir / ".ndp-claims"
    state = json.loads(file.read_text())
    for claim in state["claims"]:
        if time := times.get(claim["uid"], claim.pop("preparedAt")):
            claim["preparedAt"] = time
    file.write_text(json.dumps(state))


def test_only_the_replica_of_a_young_claim_is_spared_also_after_a_restart(node):
    config = LASTING | MIN_AGE | share(4)
    dra, plugin = claims.serve(node, gpus=1, config=config)
    devices = dict(zip(["young", "old", "unknown"], dra.devices(), strict=False))
    for uid, device in devices.items():
        assert isinstance(dra.prepare(uid, device), list)
    plugin.stop()
    set_prepared_at(node, old=LONG_AGO, unknown=None)
    plugin = dra.serve(config=config)
    for uid in devices:
        assert isinstance(dra.prepare(uid), list)  # as after a restart of the kubelet
    node.sim("set --recovery-action 1")
    until_spared(dra, devices["young"])
    assert plugin.conditions(reason="RecoveryAction")[0]["youngPods"] == ["uid-young"]
    dra.unprepare("young")
    until_spared(dra)


def test_a_reboot_restarts_the_age_of_a_claim(node):
    dra, plugin = claims.serve(node, gpus=2, config=LASTING | MIN_AGE)
    dra.prepare("again", "gpu-0")
    dra.prepare("waits", "gpu-1")
    plugin.stop()
    set_prepared_at(node, again=LONG_AGO)
    node.sim("boot")
    dra.serve(config=LASTING | MIN_AGE)
    assert isinstance(dra.prepare("again", "gpu-0"), list)
    node.sim("set --recovery-action 1")
    until_spared(dra, "gpu-0")
    node.write_config(LASTING | {"dra": {"evict": True, "evictMinAge": "0s"}})
    until_spared(dra)


@pytest.mark.parametrize("xid", [61, 48], ids=["recovers", "cleared"])
def test_a_gpu_that_has_recovered_from_an_xid_comes_last_also_after_a_restart(node, xid):
    plugin = node.serve("pcie-t4", 4, config=LASTING)
    node.await_events()
    node.sim("set --recovery-action -1")
    (first,) = node.allocate(1, pod="first")["devices"]
    node.xid(first, xid)
    node.wait_for(allocatable=3)
    node.do("release", pod="first")
    node.write_config(quick()) if xid == 61 else node.ndp("health", "clear", first)
    node.wait_for(allocatable=4)
    assert not any("recentXids" in gpu for gpu in plugin.status()["gpus"])
    assert node.allocate(1, pod="retry")["devices"] != [first]
    plugin.stop()
    node.wait_for(allocatable=0)
    node.start_plugin()
    node.wait_for(allocatable=4)
    assert [node.allocate(1, pod=name)["devices"] for name in "abc"][-1] == [first]


def test_a_gpu_that_has_recovered_from_an_xid_comes_last_in_the_slice(node):
    dra, _ = claims.serve(node, gpus=2, config=quick())
    node.await_events()
    node.xid(0, 61)
    eventually(lambda: list(dra.devices()) == ["gpu-1", "gpu-0"] and not dra.taints(), "it has recovered, and is last")


NO_POLLS = {"health": {"polling": {"enabled": False}}}


def until_rollout_stops(new):
    eventually(lambda: "NotInFabric" in new.get("/readyz")[1], "the new pod says why it is not ready")
    code, why = new.get("/readyz")
    assert code == 503 and "roll back" in why and "delete the old" in why


def until_ready(plugin):
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is ready")


def stopped_rollout(node):
    old = node.serve(config=NO_POLLS)
    node.sim("set --fabric in-progress")
    new = node.start_plugin()
    until_rollout_stops(new)
    node.wait_for(allocatable=0)
    return old, new


def test_a_rollout_stops_if_only_the_new_pod_blocks_all_gpus_and_can_be_rolled_back(node, fleet):
    old, new = stopped_rollout(node)
    assert old.get("/readyz")[0] == 200
    fleet.add_node("n1", healthy=0)
    fleet.add_plugin("n1", **old.status())
    fleet.add_plugin("n1", "new", **new.status())["status"]["conditions"] = []
    assert "roll back the upgrade" in " ".join(fleet.run().split())
    new.stop()
    node.wait_for(allocatable=8)


@pytest.mark.parametrize("notes", [[], [{"reason": "MixedModels", "message": "two models"}]])
def test_the_overview_does_not_repeat_that_the_old_pod_finds_all_gpus_healthy(node, fleet, notes):
    old, new = stopped_rollout(node)
    fleet.add_node("n1", healthy=0)
    fleet.add_plugin("n1", "old", **old.status() | {"conditions": notes})
    fleet.add_plugin("n1", "new", **new.status())["status"]["conditions"] = []
    assert fleet.nodes()["n1"]["why"].startswith("the new pod ndp-n1 is not ready")


@pytest.mark.parametrize("release", ["this", pytest.param("last", marks=with_last_release)])
@pytest.mark.parametrize("kubelet", ["1.37", "1.34"])
def test_the_new_pod_of_a_stopped_rollout_replaces_each_list_of_the_old_pod(node, kubelet, release):
    def check(event):
        def is_replaced():
            healthy = [each["healthy"] for each in node.lists()[seen:]]
            return any(healthy) and not healthy[-1]

        seen = len(node.lists())
        event()
        eventually(is_replaced, "the old pod has advertised GPUs, and the new pod has withheld them again")

    node.up()
    node.start_kubelet(kubelet)
    with last_release() if release == "last" else contextlib.nullcontext():
        node.start_plugin(config=NO_POLLS)
    node.wait_for(allocatable=8)
    node.await_events()
    node.sim("set --fabric in-progress")
    new = node.start_plugin()
    until_rollout_stops(new)
    node.wait_for(allocatable=0)
    check(lambda: node.ndp("health", "fence", "0", "--reason=worn"))
    check(lambda: node.xid(1, 48))
    for _ in range(2):
        check(lambda: node.do("restart"))
    until_rollout_stops(new)


@pytest.mark.parametrize("kubelet", ["1.37", "1.34"])
def test_the_pod_of_a_stopped_rollout_leaves_the_list_of_a_newer_pod(node, kubelet):
    node.up()
    node.start_kubelet(kubelet)
    node.start_plugin(config=NO_POLLS)
    node.wait_for(allocatable=8)
    node.sim("set --fabric in-progress")
    stopped = node.start_plugin()
    until_rollout_stops(stopped)
    node.wait_for(allocatable=0)
    of_rollback = node.start_plugin(config=NO_POLLS)
    until_ready(of_rollback)
    node.wait_for(allocatable=8)
    node.allocate(1)  # the kubelet writes its checkpoint
    seen = len(node.lists())
    for pod in "a", "b":
        until_rollout_stops(stopped)
        node.allocate(1, pod=pod)
    assert all(each["healthy"] == 8 for each in node.lists()[seen:])
    of_rollback.stop()
    node.wait_for(allocatable=0)


def test_a_stopped_rollout_continues_when_the_old_pod_is_deleted_as_the_overview_says(node, fleet):
    old, new = stopped_rollout(node)
    fleet.add_plugin("n1", "old", **old.status())
    fleet.add_plugin("n1", "new", **new.status())["status"]["conditions"] = []
    for allocatable in 0, 7, 8:
        fleet.add_node("n1", healthy=allocatable)
        said = fleet.nodes()["n1"]["why"]
        assert "to continue the rollout" in said and said.endswith("`kubectl delete pod -n old ndp-n1`")
    old.stop()
    until_ready(new)
    node.wait_for(allocatable=0)


@pytest.mark.parametrize("old_pod", ["deleted", "agrees", "silent"])
def test_the_rollout_continues_unless_the_old_pod_reports_a_healthy_gpu(node, old_pod):
    old, new = stopped_rollout(node)
    {"deleted": old.stop, "agrees": lambda: node.write_config(quick()),
     "silent": lambda: old.signal(signal.SIGSTOP)}[old_pod]()
    until_ready(new)
    assert "stopsRollout" not in new.status()["deviceList"]


def test_a_rollout_that_enables_mps_waits_for_it_and_says_so(node):
    node.serve()
    with contextlib.closing(Mps(node, "kubelet/.ndp-config")) as mps:
        sharing = {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}
        new = node.start_plugin(*mps.plugin_args, config={"sharing": sharing})
        eventually(lambda: "MpsNotReady" in new.get("/readyz")[1], "the new pod says why it is not ready")
        assert "the rollout continues when MPS is ready" in new.get("/readyz")[1]
        mps.start()
        until_ready(new)
        node.wait_for(allocatable=16)


def test_a_pod_that_was_ready_stays_ready(node):
    node.serve(config=NO_POLLS)
    (node.dir / "new.json").write_text(json.dumps({"version": "v1"} | quick()))
    new = node.start_plugin(f"--config-file={node.dir}/new.json")
    until_ready(new)
    node.sim("set --temperature 200")
    eventually(lambda: len(new.conditions(reason="TooHot", blocks=True)) == 8, "all GPUs are blocked")
    assert new.get("/readyz")[0] == 200


def test_a_newer_pod_does_not_keep_the_older_one_from_being_ready(node):
    old = node.serve(config=quick())
    (node.dir / "new.json").write_text(json.dumps({"version": "v1"} | NO_POLLS))
    until_ready(node.start_plugin(f"--config-file={node.dir}/new.json"))
    node.sim("set --temperature 200")
    eventually(lambda: len(old.conditions(reason="TooHot", blocks=True)) == 8, "all GPUs are blocked")
    until_ready(old)


def test_a_rollout_stops_with_dra_too(node):
    _, old = claims.serve(node, config=NO_POLLS)
    node.sim("set --fabric in-progress")
    new = Dra(node, "agent2")
    new.start("--api=dra")
    new.register()
    until_rollout_stops(new.plugin)
    eventually(lambda: len(new.taints()) == 4, "the new pod withholds the GPUs")
    old.stop()
    until_ready(new.plugin)
