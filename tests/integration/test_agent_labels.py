"""Labels on the Node object: by the agent, with and without the plugin, and by `ndp-kube find-gpus`."""

import contextlib
import itertools
import json
import subprocess

import pytest

from support.api.agent import CONFIG, FEATURE, NODE, Agent, agent, share
from support.api.labels import label, labels, start
from support.api.server import Refused
from support.sim.node import BIN, LIMIT_S, eventually, logged

__all__ = ["agent"]

COUNT = "nvidia.com/gpu.count"
PRESENT = "nvidia.com/gpu.present"
PCI = "feature.node.kubernetes.io/pci-10de.present"


def until_labels(api, wanted):
    eventually(lambda: labels(api) == wanted, f"the node has {wanted}")


def history(api, name, kind="labels"):
    values = [each["metadata"].get(kind, {}).get(name) for _, _, path, each in list(api.events) if path == NODE]
    return [value for value, _ in itertools.groupby(values)]


@contextlib.contextmanager
def running(log, *command):
    with log.open("ab") as out, subprocess.Popen(command, stderr=out) as process:
        try:
            yield
        finally:
            process.terminate()
            print(log.read_text())
        assert process.wait(LIMIT_S) == 0


def test_only_its_own_labels_are_removed_even_after_a_restart(agent):
    api, by_hand = agent.api, {"nvidia.com/gpu.clique": "mine", "team": "a"}
    api.refuse["/nodefeatures"] = 404
    label(api, by_hand)
    agent.write({"gpu.count": "8", "gpu.sharing-strategy": ""})
    start(agent)
    until_labels(api, by_hand | {COUNT: "8", "nvidia.com/gpu.sharing-strategy": ""})
    agent.stop()

    # A new plugin has not seen the driver yet.
    (agent.link.parent / "node.json").unlink()
    label(api, {CONFIG: "a"})
    start(agent)
    agent.until_linked("a")
    agent.write({"gpu.count": "7"})
    until_labels(api, by_hand | {COUNT: "7", CONFIG: "a"})
    assert history(api, COUNT) == [None, "8", "7"]
    assert not logged(agent.log(), error="Node Feature Discovery")

    before = api.requests.count(f"PATCH {NODE}")
    for beat in range(50):
        label(api, {CONFIG: str(beat)})
    agent.until_linked("49")
    assert api.requests.count(f"PATCH {NODE}") == before

    api.delete(NODE)
    api.put(NODE, metadata={"uid": "another"})
    until_labels(api, {COUNT: "7"})


def test_node_feature_discovery_comes_goes_and_comes_again(agent):
    api = agent.api
    api.refuse["/nodefeatures"] = 404
    agent.write()
    start(agent)
    for _ in range(2):
        until_labels(api, {COUNT: "8"})
        before = history(api, COUNT)
        with api.changed:
            del api.refuse["/nodefeatures"]
            label(api, {PCI: "true"})
        agent.until_published(**{"gpu.count": "8"})
        assert [each["uid"] for each in api.objects[FEATURE]["metadata"]["ownerReferences"]] == ["uid-ndp", "uid-ndp-1"]
        assert history(api, COUNT) == before
        label(api, {PCI: None, COUNT: None})
        until_labels(api, {COUNT: "8"})
        with api.changed:
            api.refuse["/nodefeatures"] = 404
            api.delete(FEATURE)
    assert not [each for each in api.requests if "/pods" in each]


def test_a_gpu_node_of_node_feature_discovery_gets_a_label_that_outlasts_it(agent):
    api = agent.api
    label(api, {PCI: "true"})
    agent.write()
    start(agent)
    until_labels(api, {COUNT: "8", PCI: "true"})  # whoever has set this one by hand can remove it again

    # Other PCI devices of NVIDIA bring the plugin too.
    agent.write({"vgpu.present": "false"})
    until_labels(api, {"nvidia.com/vgpu.present": "false", PCI: "true"})
    with api.changed:
        api.answer("PATCH", NODE, {}, {"metadata": {"annotations": {
            "nfd.node.kubernetes.io/feature-labels": "kernel-version.full,pci-10de.present"}}})
    agent.write({"vgpu.present": "true"})
    until_labels(api, {"nvidia.com/vgpu.present": "true", PCI: "true"})

    agent.write()
    until_labels(api, {COUNT: "8", PCI: "true", PRESENT: "true"})
    agent.until_published(**{"gpu.count": "8"})
    label(api, {PCI: None, COUNT: None})
    until_labels(api, {COUNT: "8", PRESENT: "true"})
    label(api, {PCI: "true", PRESENT: "false", COUNT: None})
    until_labels(api, {COUNT: "8", PCI: "true", PRESENT: "false"})
    assert history(api, PRESENT) == [None, "true", "false"]


@pytest.mark.long
def test_two_agents_do_not_fight_and_a_rollback_restores_the_labels(agent, node, tmp_path):
    api = agent.api
    agent.write()
    start(agent)
    until_labels(api, {COUNT: "8"})
    agent.until_published(**{"gpu.count": "8"})
    with contextlib.closing(Agent(tmp_path / "newer", node, api)) as newer:
        newer.write({"gpu.count": "7", "gpu.clique": "a"})
        start(newer, "ndp-2")
        eventually(lambda: len(history(api, "nvidia.com/ndp.writer", "annotations")) >= 7, "the older one asks twice")
        assert history(api, COUNT) == [None, "8", "7"]
        agent.until_published(**{"gpu.count": "7", "gpu.clique": "a"})
    api.objects[FEATURE]["metadata"]["ownerReferences"].pop()  # as the garbage collector does
    until_labels(api, {COUNT: "8"})
    agent.until_published(**{"gpu.count": "8"})


def test_labels_without_the_plugin_follow_the_nodes_configuration(agent, node):
    node.up("pcie-t4")
    for replicas in "23":
        (agent.configs / replicas).write_text(json.dumps(share(int(replicas))))
    log = node.dir / "gfd.log"
    with running(log, BIN / "gpu-feature-discovery", f"--agent-dir={agent.link.parent}", f"--config-file={agent.link}",
                 f"--config-file-srcdir={agent.configs}", f"--driver-root-ctr-path={node.root}",
                 f"--host-root={node.root}"):
        eventually(lambda: logged(log.read_text(), file=agent.link), "it waits for the agent")
        start(agent)
        for replicas in "23":
            label(agent.api, {CONFIG: replicas})
            eventually(lambda n=replicas: labels(agent.api)["nvidia.com/gpu.replicas"] == n, "the labels follow")
    assert history(agent.api, "nvidia.com/gpu.replicas") == [None, "2", "3"]


def pci(vendor, kind):
    return {"bus/pci/devices/0000:01:00.0/vendor": vendor, "bus/pci/devices/0000:01:00.0/class": kind}


@pytest.mark.parametrize(("files", "before", "added"), [
    (pci("0x10de", "0x030200"), {}, [PRESENT, PCI]),
    (pci("0x10de", "0x030000"), {PCI: "false"}, [PRESENT]),
    ({"devices/soc0/family": "Tegra"}, {}, [PRESENT]),
    (pci("0x10de", "0x060400"), {}, []),  # a bridge of a Grace processor
    (pci("0x1a03", "0x030000"), {}, []),
])
def test_gpu_nodes_are_found_without_a_driver(agent, tmp_path, files, before, added):
    for name, text in files.items():
        (tmp_path / "sys" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "sys" / name).write_text(text + "\n")
    label(agent.api, before)
    with running(agent.log_file, BIN / "ndp-kube", "find-gpus", "--node-name=n1", f"--host-root={tmp_path}",
                 f"--kubeconfig={agent.api.kubeconfig}"):
        eventually(lambda: logged(agent.log(), gpu=int(bool(added))), "it has looked")
        until_labels(agent.api, before | dict.fromkeys(added, "true"))
    assert bool(agent.api.requests) == bool(added)


def test_a_refused_label_does_not_hold_back_the_others(agent, monkeypatch):
    api, answer = agent.api, agent.api.answer
    stays, refused = "nvidia.com/stays", {"nvidia.com/a", "nvidia.com/new"}

    def with_policy(method, path, query, body):
        if method == "PATCH" and path == NODE:
            changes = body["metadata"].get("labels", {})
            listed = body["metadata"].get("annotations", {}).get("nvidia.com/ndp.labels", "").split(",")
            if refused & {*changes, *listed} or changes.get(stays, "") is None:
                raise Refused(422, "ndp can change only its own labels")
        if method in ("POST", "PUT") and "/nodefeatures" in path and refused & set(body["spec"]["labels"]):
            raise Refused(422, "ndp can publish only its own labels")
        return answer(method, path, query, body)

    monkeypatch.setattr(api, "answer", with_policy)
    others = {f"gpu.{number}": "1" for number in range(9)}
    agent.write(others | {"a": "1", "stays": "1"})
    start(agent)
    until_labels(api, {f"nvidia.com/{name}": "1" for name in others} | {stays: "1"})
    for count in "87":
        agent.write({"a": "1", "gpu.count": count, "new": "1"})
        until_labels(api, {COUNT: count, stays: "1"})
        agent.until_published(**{"gpu.count": count})
    assert api.objects[NODE]["metadata"]["annotations"]["nvidia.com/ndp.labels"] == f"{COUNT},{stays}"
    eventually(lambda: all(logged(agent.log(), label=name, error="its own labels") for name in [*refused, stays]),
               "the log names each")
