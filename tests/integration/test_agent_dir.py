"""The directory that the plugin shares with `ndp-kube agent`: node.json goes out, and the configuration comes in."""

import json
import os
import subprocess

import pytest

from support.api.agent import share
from support.sim.node import LASTING, eventually, logged, signal


def node_file(node):
    """The node as the plugin reports it to the cluster."""
    return json.loads((node.dir / "agent/node.json").read_text())


def until_labels(node, **wanted):
    """Names without nvidia.com/, and _ for dots. Returns all labels."""

    def found():
        labels = node_file(node)["labels"]
        return labels if all(labels.get(f"nvidia.com/{name.replace('_', '.')}") == value
                             for name, value in wanted.items()) else None

    return eventually(found, f"labels {wanted}")


def start(node, *args, **more):
    (node.dir / "agent").mkdir(exist_ok=True)
    return node.start_plugin(f"--agent-dir={node.dir / 'agent'}", *args, **more)


@pytest.mark.long
def test_labels_follow_the_node_and_stay_while_the_driver_is_closed(node):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(0, "1g.10gb*7")
    node.start_kubelet()
    plugin = start(node, "--mig-strategy=mixed", "--rescan-interval=100ms", config=share(2))
    labels = until_labels(node, gpu_count="2", **{"mig-1g_10gb_count": "7"})
    file = node.dir / "agent/node.json"
    assert plugin.status()["labels"] == labels and file.stat().st_mode & 0o777 == 0o644
    assert not [name for name in labels if "timestamp" in name]
    node.sim("mig --gpu 0 --profiles 3g.40gb*2")
    labels = until_labels(node, **{"mig-3g_40gb_count": "2"})
    assert "nvidia.com/mig-1g.10gb.count" not in labels

    node.ndp("release")
    node.write_config(share(4))
    node.wait_for(capacity=4, allocatable=4)
    assert node_file(node)["labels"] == labels
    node.ndp("resume")
    labels = until_labels(node, gpu_replicas="4")
    node.sim("driver gone")
    eventually(lambda: not plugin.status()["driver"]["open"], "the driver is missed")
    file.unlink()
    node.write_config(share(5))
    eventually(lambda: plugin.conditions("waits until the driver", reason="ConfigWarning"), "the file waits")
    eventually(file.exists, "it is written again")
    assert node_file(node)["labels"] == labels
    node.sim("driver upgrade --version 575.57.08")
    node.sim("driver back")
    until_labels(node, cuda_driver_major="575", gpu_replicas="5")


def test_labels_follow_the_configuration_while_a_gpu_is_lost(node):
    node.up("pcie-t4")
    plugin = start(node, "--rescan-interval=100ms", config=share(2))
    until_labels(node, gpu_count="4", gpu_replicas="2")
    node.sim("gpu --gpu 1 --state lost")
    eventually(lambda: plugin.status()["unreadableGpus"], "it is missed")
    node.write_config(share(3))
    until_labels(node, gpu_count="4", gpu_replicas="3")


def test_a_fault_names_the_pods_that_have_the_gpu(node):
    node.up("dgx-h100", "--gpus", "3")
    node.partition(2, "1g.10gb*2")
    node.start_kubelet()
    plugin = start(node, "--mig-strategy=mixed", config=LASTING | share(2))
    node.wait_for(capacity=4, allocatable=4)
    node.wait_for("nvidia.com/mig-1g.10gb", allocatable=2)
    node.await_events()
    pods = {node.allocate(1, pod=f"pod{i}")["devices"][0]: f"pod{i}" for i in range(4)}
    for i in range(2):
        node.allocate(1, "nvidia.com/mig-1g.10gb", pod=f"slice{i}")
    node.xid("1,2", 79)

    def faults():
        found = {each["index"]: each for each in node_file(node)["conditions"] if each["reason"] == "Xid79"}
        return found if len(found) == 2 else None

    found = eventually(faults, "the faults are told")
    assert found[1]["gpu"] == node.uuid(1) and found[1]["nextStep"] and "count" not in found[1]
    assert found[1]["pods"] == sorted(pod for device, pod in pods.items() if device.startswith(node.uuid(1)))
    assert found[2]["pods"] == ["slice0", "slice1"]
    assert [gpu["health"] for gpu in node_file(node)["gpus"]] == ["Healthy", "Unhealthy", "Unhealthy"]
    assert set(node_file(node)["gpus"][0]) == {"index", "uuid", "health", "availability", "faulty"}
    assert plugin.conditions(reason="Xid79", index=1, pods=found[1]["pods"])


def test_a_directory_that_cannot_be_written_is_a_condition(node):
    node.up("pcie-t4")
    plugin = node.start_plugin(f"--agent-dir={node.dir / 'agent'}")
    found = eventually(lambda: plugin.conditions(reason="NodeFileNotWritten"), "it is told")
    assert "--agent-dir" in found[0]["nextStep"]
    (node.dir / "agent").mkdir()
    plugin.signal(signal.SIGHUP)
    eventually(lambda: not plugin.conditions(reason="NodeFileNotWritten"), "it is written")


def test_the_agent_chooses_the_configuration(node):
    node.up("pcie-t4")
    node.start_kubelet()
    configs = node.dir / "configs"
    configs.mkdir()
    for name, replicas in {"two": 2, "three": 3, "four": 4}.items():
        (configs / name).write_text(json.dumps(share(replicas)))
    link = node.dir / "agent/config.yaml"

    def choose(name):
        """As the agent does."""
        (node.dir / "agent/new").symlink_to(configs / name)
        (node.dir / "agent/new").rename(link)

    def run():
        return start(node, f"--config-file={link}", f"--config-file-srcdir={configs}")

    def until_invalid(plugin, words):
        return eventually(lambda: plugin.conditions(words, reason="ConfigInvalid"), f"refused: {words}")

    plugin = run()
    eventually(lambda: logged(plugin.log(), file=link), "it waits")
    assert plugin.stop() == 0
    plugin = run()
    eventually(lambda: logged(plugin.log(), file=link), "it waits")
    choose("two")
    node.wait_for(capacity=8, allocatable=8)
    choose("three")
    node.wait_for(capacity=12, allocatable=12)
    choose("none")
    missing = f'configuration file {link}: the node\'s label or the default names the configuration "none"'
    until_invalid(plugin, missing)
    eventually(lambda: any(missing in each["message"] for each in node_file(node)["conditions"]), "the agent knows it")
    plugin.stop()

    plugin = run()
    until_invalid(plugin, missing)
    node.wait_for(capacity=12, allocatable=12)
    # The agent must not make us open a file such as /dev/watchdog.
    pipe = node.dir / "three"
    os.mkfifo(pipe)
    writer = subprocess.Popen(["/bin/sh", "-c", f"exec 3> {pipe}"])
    (node.dir / "agent/new").symlink_to(pipe)
    (node.dir / "agent/new").rename(link)
    eventually(lambda: not plugin.conditions(reason="ConfigInvalid"), "it reads the file in its own folder")
    assert writer.poll() is None
    writer.kill()
    writer.wait()
    link.unlink()
    os.mkfifo(link)
    until_invalid(plugin, "expected a link")
    assert plugin.get("/livez")[0] == 200
    choose("four")
    node.wait_for(capacity=16, allocatable=16)
    assert not plugin.conditions(reason="ConfigInvalid")


def test_a_change_right_before_the_end_is_in_the_file(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = start(node)
    node.wait_for(allocatable=2)
    node.ndp("health", "fence", "0", "--reason=test")
    node.wait_for(allocatable=1)
    assert plugin.stop() == 0
    assert "Fenced" in [each["reason"] for each in node_file(node)["conditions"]]
