"""The status says what the kubelet has, and keeps a release and the recent changes over a restart."""

import json

import pytest

from support.sim.node import LASTING, eventually


def serve(node, **more):
    (node.dir / "agent").mkdir()
    return node.serve(config=LASTING, env={"AGENT_DIR": str(node.dir / "agent")} | more)


def node_file(node):
    return json.loads((node.dir / "agent/node.json").read_text())


def restart(node, plugin):
    plugin.kill()
    plugin = node.start_plugin(config=LASTING)
    eventually(lambda: plugin.get("/readyz")[0] == 200, "the next instance is ready")
    return plugin


def test_the_agent_learns_of_a_condition_of_one_resource(node):
    serve(node)
    node.sim("set --gpu 1 --compute-mode prohibited")
    eventually(lambda: node_file(node)["conditions"], "the mode is noticed")
    gpu = node_file(node)["gpus"][1]
    assert (gpu["health"], gpu["availability"], gpu["faulty"]) == ("Healthy", "none", True)


def test_a_gpu_whose_only_mig_device_is_blocked_is_not_available(node):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(0, "7g.80gb")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", config=LASTING)
    node.await_events()
    mig = node.gpus()[0]["mig"][0]
    node.xid(0, 61, "--gi", str(mig["gi"]))
    plugin.until_unhealthy(mig["uuid"], "Xid61")
    assert plugin.status()["summary"].startswith("2 GPUs, 1 healthy, 1 free. GPU 0 is recovering.")


def test_a_bus_reset_is_not_called_a_reboot(node):
    plugin = serve(node)
    node.sim("set --gpu 2 --recovery-action 6")
    node.wait_for(allocatable=7)
    assert "GPU 2 needs a bus reset." in plugin.status()["summary"]


def test_without_the_checkpoint_no_gpu_is_called_free(node):
    plugin = serve(node)
    node.kubelet.kill()
    node.kubelet.wait()
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text("{")
    eventually(lambda: plugin.conditions(reason="CheckpointUnreadable"), "it is noticed")
    assert {gpu["occupancy"] for gpu in plugin.status()["gpus"]} == {"unknown"}
    assert "pods       not known" in node.ndp("status", "0")


def test_a_release_survives_a_restart(node):
    plugin = serve(node)
    eventually((node.kubelet_dir / ".ndp-gpus").exists, "the GPUs are stored")
    node.ndp("release")
    since = plugin.status()["driver"]["releasedSince"]
    plugin = restart(node, plugin)
    assert plugin.status()["driver"]["releasedSince"] == since
    node.wait_for(capacity=8, allocatable=8)
    node.sim("reset --gpu 0")
    node.ndp("resume")
    assert "releasedSince" not in restart(node, plugin).status()["driver"]


@pytest.mark.parametrize("end", ["time", "reboot", "damage"])
def test_a_stored_release_ends(node, end):
    plugin = serve(node)
    node.ndp("release", "--for", "8s" if end == "time" else "1h")
    plugin.kill()
    file = node.kubelet_dir / ".ndp-release"
    assert file.exists()
    if end == "reboot":
        node.sim("boot")
    elif end == "damage":
        file.write_text(file.read_text()[:30])
    plugin = restart(node, plugin)
    eventually(lambda: plugin.status()["driver"]["open"], "the driver is used again")


def test_recent_changes_survive_a_restart(node):
    plugin = serve(node)
    node.ndp("health", "fence", "1", "--reason", "fan")
    node.ndp("health", "fence", "2", "--reason", "cable")
    eventually(lambda: len(plugin.conditions(reason="Fenced")) == 2, "both are fenced")
    node.ndp("health", "unfence", "1")
    plugin.until_healthy(node.uuid(1))
    texts = [change["text"] for change in restart(node, plugin).status()["recentChanges"]]
    assert [text for text in texts if "fenced" in text] == ["cleared: fenced: fan", "fenced: cable", "fenced: fan"]


def test_changes_that_cannot_be_stored_are_a_condition(node):
    node.up()
    node.start_kubelet()
    (node.kubelet_dir / ".ndp-changes").mkdir()
    plugin = node.start_plugin()
    eventually(lambda: plugin.conditions(reason="JournalNotSaved", blocks=False), "it is reported")


def test_pod_names_are_kept_off_the_http_port(node):
    plugin = serve(node)
    node.allocate(8, pod="secret")
    node.ndp("health", "fence", "1", "--reason", "fan")
    eventually(lambda: "default/secret" in node.ndp("status"), "the operator sees the name", pause=0.1)
    for path in ("/", "/status.json", "/metrics"):
        assert "default/secret" not in plugin.get(path)[1], path
    assert plugin.status()["gpus"][1]["inUse"] == 1
    eventually(lambda: list(node_file(node)["conditions"][0]["podNames"].values()) == ["default/secret"],
               "the agent gets the name")  # fmt: skip


def test_a_stored_fault_keeps_its_remedy(node):
    plugin = serve(node)
    node.sim("set --gpu 2 --recovery-action 6")
    node.wait_for(allocatable=7)
    plugin.stop()
    node.sim("set --gpu 2 --recovery-action 1")  # by itself, this needs only a reset
    assert restart(node, plugin).status()["gpus"][2]["remedy"] == "busReset"


@pytest.mark.parametrize("name", [".ndp-release", ".ndp-changes"])
def test_a_journal_file_of_another_version_is_left_alone(node, name):
    node.up()
    node.start_kubelet()
    file = node.kubelet_dir / name
    file.write_text('{"version": 7}')
    plugin = node.start_plugin()
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is ready")
    for command in ("release", "resume"):
        node.ndp(command)
        eventually(lambda: plugin.conditions(name, "unknown version", reason="JournalNotSaved"), "it is reported")
        assert file.read_text() == '{"version": 7}'
