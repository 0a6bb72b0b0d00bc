"""Files and new pods are judged by what they would change, and an outage decides nothing."""

import contextlib
import dataclasses
import json
import shutil

import pytest

from support.sim.node import GPU, eventually, quick, signal
from support.sim.node_kinds import CONFIG, CONTAINERD, KINDS, NEW, TOOLKIT, containerd, put
from support.sim.pods import APIS, Instance
from support.sim.runtime import RUNTIMES, Runtime, stop_runtimes

PLAIN, GKE = KINDS["kubeadm without the toolkit"], KINDS["GKE with Ubuntu"]
ARGS = ["--device-list-strategy=auto", "--wait-for-driver"]
GOOD = quick()
SHARED = GOOD | {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}
WRONG_DEV = GOOD | {"flags": {"nvidiaDevRoot": "/wrong"}}
each_api = pytest.mark.parametrize("api", APIS)


def strategy(name, **more):
    return GOOD | {"flags": {"plugin": {"deviceListStrategy": name}, **more}}


def is_ready(ndp):
    return ndp.plugin.get("/readyz")[0] == 200


def saved(node):
    return (node.kubelet_dir / ".ndp-config").read_text()


def until_refused(ndp, words):
    eventually(lambda: ndp.plugin.conditions(words, reason="ConfigInvalid"), f"the file is refused: {words}")


def look_again(*instances):
    """Returns when each has judged its file and its role again."""
    for ndp in instances:
        before = ndp.plugin.log().count("why=SIGHUP")
        ndp.plugin.signal(signal.SIGHUP)
        eventually(lambda ndp=ndp, before=before: ndp.plugin.log().count("why=SIGHUP") > before, "it has the signal")
        ndp.plugin.status()


def remove_driver(node, *instances):
    node.sim("driver gone --files")
    for ndp in instances:
        eventually(lambda ndp=ndp: ndp.plugin.conditions(reason="DriverUnavailable"), "the driver is missed")
    look_again(*instances)


def restore_driver(node, ndp, devices):
    node.sim("driver back")
    eventually(lambda: not ndp.plugin.conditions(reason="DriverUnavailable") and ndp.offered() == devices,
               f"{devices} devices are offered")


@each_api
def test_a_refused_file_stays_refused_while_the_driver_is_away(node, api):
    PLAIN.up(node)
    ndp = Instance(node, api, *ARGS, config=GOOD).serve(4)
    good = saved(node)
    node.write_config(WRONG_DEV)
    until_refused(ndp, "/wrong")
    remove_driver(node, ndp)
    assert ndp.plugin.conditions("/wrong", reason="ConfigInvalid") and saved(node) == good
    restore_driver(node, ndp, 4)
    assert not is_ready(ndp) and saved(node) == good


@pytest.mark.parametrize(("api", "kind", "gpus"), [("device-plugin", GKE, 2), ("dra", PLAIN, 4)], ids=APIS)
def test_a_new_file_waits_for_the_driver(node, api, kind, gpus):
    """On GKE, ndp has found the driver's directory itself, and finds none meanwhile."""
    kind.up(node)
    ndp = Instance(node, api, *ARGS, config=GOOD).serve(gpus)
    good = saved(node)
    remove_driver(node, ndp)
    assert not ndp.plugin.conditions(reason="ConfigWarning")
    file = node.write_config(SHARED)
    eventually(lambda: ndp.plugin.conditions("waits until the driver", reason="ConfigWarning"), "the file waits")
    assert is_ready(ndp) and saved(node) == good
    assert "not checked: the driver is unavailable" in node.ndp("config", "diff", str(file))
    restore_driver(node, ndp, 2 * gpus)
    eventually(lambda: saved(node) == file.read_text() and not ndp.plugin.conditions(), "it is in use, and saved")


def test_a_file_that_moves_the_driver_is_tried_and_taken_back_if_it_is_wrong(node):
    PLAIN.up(node)
    ndp = Instance(node, "device-plugin", *ARGS, config=GOOD).serve(4)
    good = saved(node)
    remove_driver(node, ndp)
    file = node.write_config(WRONG_DEV)
    eventually(lambda: saved(node) == file.read_text(), "it is saved")
    assert ndp.plugin.status()["settings"]["dev-root"]["value"] == "/wrong"
    restore_driver(node, ndp, 4)
    until_refused(ndp, "/wrong")
    assert saved(node) == good


def test_a_file_that_looks_away_from_the_driver_stays_refused_over_a_restart(node):
    GKE.up(node)
    bad = GOOD | {"flags": {"nvidiaDriverRoot": "/wrong"}}
    ndp = Instance(node, "device-plugin", *ARGS, config=GOOD).serve(2)
    node.write_config(bad)
    until_refused(ndp, "/wrong")
    ndp.plugin.stop()
    until_refused(Instance(node, "device-plugin", *ARGS, config=bad).serve(2), "/wrong")


def test_a_broken_node_takes_its_cure_but_no_further_mistake(node):
    dataclasses.replace(PLAIN, files=NEW | TOOLKIT).up(node)
    ndp = Instance(node, "device-plugin", config=strategy("cdi-cri")).serve(4)
    (node.root / "usr/bin/nvidia-ctk").unlink()
    look_again(ndp)
    eventually(lambda: ndp.offered() == 0, "the hook program is missed")
    node.write_config(strategy("cdi-cri", nvidiaDevRoot="/wrong"))
    until_refused(ndp, "/wrong")
    node.write_config(strategy("auto"))
    eventually(lambda: ndp.offered() == 4 and is_ready(ndp), "the node is cured")


def test_a_hidden_node_takes_changes_and_says_what_it_cannot_check(node):
    PLAIN.up(node)
    stop_runtimes(node.root)
    ndp = Instance(node, "device-plugin", config=strategy("auto")).serve(4)
    other = node.dir / "other.yaml"
    other.write_text(json.dumps({"version": "v1"} | strategy("cdi-cri")))
    assert "not checked: CDI hook" in node.ndp("config", "diff", str(other))
    assert "CDI hook" in " ".join(json.loads(node.ndp("config", "diff", str(other), "-o", "json"))["unchecked"])
    node.write_config(other.read_text())
    eventually(lambda: ndp.way()["strategy"] == "cdi-cri" and saved(node) == other.read_text(), "it is in use")


@each_api
def test_gpus_in_exclusive_mode_are_shared_only_when_their_mode_has_changed(node, api):
    PLAIN.up(node)
    node.sim("set --compute-mode exclusive")
    ndp = Instance(node, api, *ARGS, config=GOOD).serve(4)
    file = node.write_config(SHARED)
    until_refused(ndp, "compute mode")
    assert "--compute-mode=0" in node.ndp("config", "diff", str(file), ok=False)
    assert ndp.offered() == 4
    node.sim("set --compute-mode default")
    eventually(lambda: ndp.offered() == 8 and is_ready(ndp), "the file is in use")


@pytest.mark.long
def test_a_removed_runtime_is_forgotten(node):
    dataclasses.replace(PLAIN, files=NEW | TOOLKIT).up(node)
    socket = node.root / "var/snap/microk8s/common/run/containerd.sock"
    RUNTIMES[socket] = Runtime(socket, "containerd", "v1.6.36", {})
    ndp = Instance(node, "device-plugin", config=strategy("auto")).serve(4)
    node.write_config(strategy("cdi-cri"))
    until_refused(ndp, "before version 1.7")
    stop_runtimes(socket)
    look_again(ndp)
    assert "microk8s" in ndp.way()["needs"][0]["text"], "it may only be restarting"
    eventually(lambda: ndp.way()["strategy"] == "cdi-cri" and is_ready(ndp), "the other runtime counts", 120, 0.1)
    assert CONTAINERD in ndp.way()["needs"][0]["text"]


@pytest.mark.long
def test_the_only_runtime_is_forgotten_with_its_directory(node):
    dataclasses.replace(PLAIN, files=NEW | TOOLKIT | {CONFIG: containerd(3, more="enable_cdi = false")}).up(node)
    ndp = Instance(node, "device-plugin", config=strategy("auto")).serve(4)
    node.write_config(strategy("cdi-cri"))
    until_refused(ndp, "CDI is off")
    stop_runtimes(node.root)
    shutil.rmtree((node.root / CONTAINERD).parent)
    eventually(lambda: ndp.way()["strategy"] == "cdi-cri", "its settings no longer count", 120, 0.1)


def test_deep_settings_of_the_runtime_are_not_read(node):
    PLAIN.up(node)
    nested = json.loads("[" * 100 + "]" * 100)
    stop_runtimes(node.root)
    socket = node.root / CONTAINERD
    RUNTIMES[socket] = Runtime(socket, "containerd", "v2.1.0", {"deep": nested, "enableCDI": False})
    ndp = Instance(node, "device-plugin", *ARGS).serve(4)
    put(node.root, TOOLKIT)
    look_again(ndp)
    eventually(lambda: "not known to use CDI" in ndp.way()["why"], "they count as unseen")


def stands_by(ndp):
    return "standby" in ndp.way() and not is_ready(ndp)


@each_api
@pytest.mark.parametrize("mistake", ["--dev-root=/wrong", "--driver-root-ctr-path=/wrong"])
def test_a_bad_pod_stands_by_through_an_outage(node, api, mistake):
    PLAIN.up(node)
    old = Instance(node, api, *ARGS, config=GOOD).serve(4)
    new = Instance(node, api, *ARGS, mistake, config=GOOD)
    eventually(lambda: stands_by(new), "it stands by")
    remove_driver(node, old, new)
    eventually(lambda: old.offered() == 0, "the GPUs are Unhealthy")
    look_again(new)
    assert stands_by(new)
    restore_driver(node, old, 4)
    look_again(new)
    assert stands_by(new) and old.offered() == 4


@pytest.mark.long
@each_api
@pytest.mark.parametrize("then", ["the GPU answers", "the old pod ends"])
def test_a_new_pod_waits_for_its_first_answers_while_the_old_pod_serves(node, api, then):
    PLAIN.up(node)
    patient = {"rescanInterval": "1h", "health": {"watchdog": "1h", "polling": {"interval": "1h"}}}
    old = Instance(node, api, *ARGS, config=patient).serve(4)
    eventually(lambda: old.plugin.status()["driver"]["linksRead"], "the old pod has no more questions")
    node.sim("gpu --gpu 3 --state hung")
    new = Instance(node, api, *ARGS, config=patient)
    eventually(lambda: new.plugin.status()["unreadableGpus"], "the scan has continued without that GPU")
    assert new.plugin.get("/readyz") == (503, "the first scan of the GPUs is not done\n")
    assert old.offered() == 4 and not (new.dra and new.dra.devices())
    if then == "the GPU answers":
        node.sim("clear")
        new.serve(4)
        eventually(lambda: is_ready(new), "the rollout continues")
        assert all(each["healthy"] == 4 for each in node.lists())
    else:
        old.plugin.stop()
        new.serve(3)


@contextlib.contextmanager
def frozen(ndp):
    ndp.plugin.signal(signal.SIGSTOP)
    try:
        yield
    finally:
        ndp.plugin.signal(signal.SIGCONT)


IMEX = ["--imex-required", "--imex-channel-ids=0"]


@each_api
def test_a_lack_of_both_pods_stops_no_rollout_once_the_old_one_has_said_so(node, api):
    PLAIN.up(node)
    old = Instance(node, api, *ARGS, *IMEX).serve(0)
    eventually(lambda: is_ready(old), "readiness needs no Healthy device")
    with frozen(old):
        new = Instance(node, api, *ARGS, *IMEX)
        eventually(lambda: stands_by(new), "it stands by without an answer")
    new.serve(0)
    eventually(lambda: is_ready(new), "the rollout goes on")


@each_api
@pytest.mark.parametrize("more", [[], ["--fail-on-init-error=false"]], ids=["defaults", "lenient"])
def test_a_node_that_has_lost_its_driver_stops_only_a_rollout_with_a_mistake(node, api, more):
    PLAIN.up(node)
    old = Instance(node, api, *ARGS, *more, config=GOOD).serve(4)
    remove_driver(node, old)
    for mistake in ["--dev-root=/wrong"], IMEX:
        bad = Instance(node, api, *ARGS, *more, *mistake, config=GOOD)
        eventually(lambda bad=bad: stands_by(bad), f"it stands by: {mistake}")
        bad.plugin.stop()
    new = Instance(node, api, *ARGS, *more, config=GOOD)
    eventually(lambda: is_ready(new), "the rollout goes on")
    old.plugin.stop()
    node.sim("driver back")
    new.serve(4)
    eventually(lambda: is_ready(new), "it serves")
