"""Today's programs store the same names and bytes as the last release. See released/README.md."""

import contextlib
import json
import os
import pathlib
import re
import shutil
import stat
import time

import pytest

from support.api.agent import NODE, agent
from support.api.dra_agent import CLAIMS, DRIVER, FIRST, agents
from support.api.labels import label, labels, start
from support.sim.both_apis import prepare_as_nvidia
from support.sim.dra import Dra
from support.sim.monitor import Monitor
from support.sim.mps import Mps
from support.sim.node import GPU, WAIT_WITH_ENVVAR, eventually, quick
from support.sim.pci import put_on_bus
from support.sim.record import read, record
from support.sim.released import ALLOCATED, BOOT_ID, LAST, SHARES, boot_id, machine_for_claims
from support.sim.reset import without_kubelet
from support.sim.service import start_service
from support.sim.smi import Smi

__all__ = ["agent", "agents"]

RECORD = os.environ.get("NDP_RECORD_RELEASE")

SLOW = quick(recovery={"holdOff": "1h"}, polling={"interval": "200ms"})
LAYOUTS = """version: v1
mig-configs:
  mine:
  - {devices: all, mig-enabled: true, mig-devices: {3g.40gb: 1, 1g.10gb: 2}}
"""
FENCES = "fences:\n- {index: 1, reason: RMA 4712}\n"


def comparable(text):
    """Without what differs between two runs, and without text for people."""
    text = re.sub(r'"(message|nextStep|text|what|PcieLinkNarrow|module|id)":"(\\.|[^"\\])*"', r'"\1":TEXT', text)
    text = re.sub(r'"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{3}Z"', "TIME", text)
    text = text.replace(',"reportVersion":1', "")  # 0.14 writes it, and does not read it
    text = re.sub(r'"inode":"?\d+"?', '"inode":NUMBER', text)
    text = re.sub(r"\b\d{19}\b", "NANOSECONDS", text)
    return re.sub(r'"(lastFault|updated|deadline|resetAt|ended|xidCleared)":\d{10,18}\b', r'"\1":SINCE_BOOT', text)


def same(node, sample, read, view=comparable):
    """Waits until `read` returns what the release stored."""

    def text():
        return read().replace(str(node.dir), "/node").replace(boot_id(node), BOOT_ID)

    if RECORD:
        time.sleep(1)  # there is no sample yet that says what to wait for
        pathlib.Path(RECORD, sample).write_text(text())
        return
    wanted = view((LAST / sample).read_text())
    try:
        eventually(lambda: view(text()) == wanted, f"it is like {sample}", pause=0.1)
    except pytest.fail.Exception:
        assert view(text()) == wanted  # shows the difference


def names(directory):
    """All that is there, except sockets and the files of the kubelet and of NVIDIA's programs."""
    lines = []
    for path in sorted(directory.rglob("*")):
        mode, name = path.lstat().st_mode, str(path.relative_to(directory))
        if not stat.S_ISSOCK(mode) and not re.search("^kubelet|/pipe/|/log/", name):
            lines.append(f"{'d' if stat.S_ISDIR(mode) else '-'} {name}\n")
    return "".join(lines)


def same_names(node, sample, directory):
    """A later release may add files."""
    if RECORD:
        return same(node, sample, lambda: names(directory))
    wanted = set((LAST / sample).read_text().splitlines())
    wanted.discard("- .checks-limits-v1")  # 0.14 writes it, and does not read it
    same(node, sample, lambda: names(directory), lambda text: wanted & set(text.splitlines()))


def kinds_of_changes(text):
    """Their number and order vary."""
    head, changes, tail = re.fullmatch(r"(.*?\[)(.*)(\].*)", comparable(text), re.S).groups()
    return head, {re.sub(r"GPU-[\w-]+|\d+", "", each) for each in re.findall("{.*?}", changes)}, tail


def until_stored(file, words):
    eventually(lambda: words in file.read_text(), f"{file.name} has {words}")


def test_faults_fences_gpus_and_a_release(node):
    node.up("dgx-h100", "--gpus", "6")
    node.sim("set --recovery-action -1")
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")  # the driver closes at once
    node.start_kubelet()
    sharing = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}
    plugin = node.start_plugin(config=SLOW | sharing)
    node.wait_for(allocatable=12)
    eventually(lambda: plugin.status()["links"][0][1] == "NV18", "the links are read")
    stored = node.kubelet_dir
    gpus = node.gpus()
    node.sim("log", "--message", f"NVRM: Xid (PCI:{gpus[0]['pci'].removesuffix('.0')}): 119, pid=7, name=a, timeout")
    plugin.until_unhealthy(gpus[0]["uuid"], "Xid119")
    node.ndp("health", "fence", "1", "--reason", "RMA 4711")
    node.ndp("health", "fence", "2", "--reason", "for a while", "--for", "100h")
    node.sim("set --gpu 3 --pcie-lanes 4")
    until_stored(stored / ".ndp-degraded", "lanes")
    plugin.stop()
    node.sim("gpu --gpu 5 --remove")
    put_on_bus(node, gpus[5]["pci"])
    plugin = node.start_plugin(config=SLOW | sharing)
    eventually(lambda: plugin.conditions(reason="GpuMissing"), "the GPU is missed")
    node.ndp("health", "clear", gpus[5]["pci"])
    node.wait_for(capacity=10, allocatable=4)
    node.ndp("release", "--for", "100h")
    for name in "ndp-health", "ndp-gpus", "ndp-degraded", "ndp-release", "ndp-config", "ndp-module":
        same(node, name, (stored / f".{name}").read_text)
    same(node, "ndp-changes", (stored / ".ndp-changes").read_text, kinds_of_changes)
    same_names(node, "files-of-a-plugin.txt", stored)


def test_a_fault_that_was_logged_before_the_start(node):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("set --recovery-action -1")
    node.sim("log", "--message", f"NVRM: Xid (PCI:{node.gpus()[0]['pci'].removesuffix('.0')}): 48, pid=7, name=a, DBE")
    node.start_kubelet()
    node.start_plugin(config=SLOW).until_unhealthy(node.uuid(0), "Xid48")
    # A backdated time is a whole millisecond and one nanosecond.
    same(node, "ndp-health-backdated", (node.kubelet_dir / ".ndp-health").read_text,
         lambda text: comparable(re.sub(r'"since":\d{13}000001\b', '"since":BACKDATED', text)))


def test_a_gpu_that_was_cleared_and_awaits_its_probe(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin(config=SLOW)
    node.await_events()
    node.xid(0, 61)
    plugin.until_unhealthy(node.uuid(0), "Xid61")
    node.ndp("release")
    node.ndp("health", "clear", "0")
    same(node, "ndp-health-cleared", (node.kubelet_dir / ".ndp-health").read_text)


def test_past_faults(node):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("set --recovery-action -1")
    node.start_kubelet()
    plugin = node.start_plugin(config=SLOW)
    node.wait_for(allocatable=2)
    node.await_events()
    stored = node.kubelet_dir / ".ndp-faults"
    node.xid(0, 48)
    plugin.until_unhealthy(node.uuid(0), "Xid48")
    node.ndp("health", "clear", "0")
    until_stored(stored, "ended")
    node.xid(0, 64)
    until_stored(stored, "Xid64")
    same(node, "ndp-faults", stored.read_text)


@pytest.mark.long
def test_resets(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    node.start_plugin(config={"health": {"recovery": {"autoReset": True}}})
    node.wait_for(allocatable=2)
    node.await_events()
    smi = Smi(node)
    hold = smi.hold("--gpu-reset")
    (held,) = node.allocate(1, pod="train")["devices"]
    assert held == node.uuid(0)
    node.ndp("reset", "0", "--no-wait")
    node.xid(1, 119)
    smi.until_held()
    stored = node.kubelet_dir / ".ndp-maintenance-v1"
    same(node, "round.json", (stored / "round.json").read_text)
    same(node, "resets-running.json", (stored / "resets.json").read_text)
    same_names(node, "files-of-a-reset.txt", stored)
    hold.unlink()
    until_stored(stored / "resets.json", '"done"')
    same(node, "resets.json", (stored / "resets.json").read_text)


def test_an_automatic_reset_that_has_lost_the_driver(node):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("set --recovery-action -1")
    _, smi = without_kubelet(node, config=quick(recovery={"autoReset": True}))
    node.until_called("nvmlEventSetWait_v2")
    hold = smi.hold("-pm 0")
    node.xid(0, 48)
    smi.until_held()
    node.sim("driver gone")
    hold.unlink()
    stored = node.kubelet_dir / ".ndp-maintenance-v1/resets.json"
    until_stored(stored, "interrupted")
    same(node, "resets-interrupted.json", stored.read_text)


def test_the_report_of_a_plugin_that_starts_without_the_driver(node, tmp_path):
    node.up("dgx-h100", "--gpus", "2")
    node.sim("set --recovery-action -1")
    node.start_kubelet()
    plugin = node.start_plugin(config=SLOW)
    node.await_events()
    node.xid(0, 95)
    until_stored(node.kubelet_dir / ".ndp-health", "Xid95")
    until_stored(node.kubelet_dir / ".ndp-gpus", node.uuid(1))
    plugin.stop()
    node.sim("function --function nvmlInitWithFlags --error 18")
    node.start_plugin(f"--agent-dir={tmp_path}", *WAIT_WITH_ENVVAR, config=SLOW)
    until_stored(tmp_path / "node.json", "rememberedGpus")
    same(node, "node-without-driver.json", (tmp_path / "node.json").read_text)


def test_a_mig_layout_from_the_agent_through_the_pod_to_the_service(agent):
    node = agent.node
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "1g.10gb*2,3g.40gb")
    node.sim("set --recovery-action -1")
    node.start_kubelet()
    (node.dir / "layouts.yaml").write_text(LAYOUTS)
    label(agent.api, {"nvidia.com/mig.config": "mine"})
    start(agent)
    shared, stored = agent.link.parent, node.kubelet_dir / ".ndp-service-v1"
    until_stored(shared / "mig.json", "mine")
    start_service(node)
    node.start_plugin("--mig-from-label", f"--mig-config-file={node.dir}/layouts.yaml", f"--agent-dir={shared}",
                      config={"flags": {"migStrategy": "mixed"}}, env={"DEVICE_LIST_STRATEGY": "driver-mounts"})
    node.wait_for("nvidia.com/mig-1g.10gb", allocatable=2)
    until_stored(shared / "node.json", '"nvidia.com/mig.config.state":"success"')
    until_stored(node.kubelet_dir / ".ndp-mig", "GPU-")
    same(node, "from-pod", (stored / "from-pod").read_text)
    same(node, "mig-configs", (stored / "mig-configs").read_text)
    same(node, "mig.json", (shared / "mig.json").read_text)
    same(node, "mig.json", (stored / "agent/mig.json").read_text)
    same(node, "ndp-mig", (node.kubelet_dir / ".ndp-mig").read_text)
    same(node, "ndp-mig-layout", (node.kubelet_dir / ".ndp-mig-layout").read_text)
    same(node, "pod-agent", (stored / "pod-agent").read_text)
    same(node, "ndp-gpus-mig", (node.kubelet_dir / ".ndp-gpus").read_text)
    same_names(node, "files-of-a-service.txt", node.kubelet_dir)
    node.await_events()
    node.xid(0, 48)
    until_stored(shared / "node.json", "Xid48")
    same(node, "node.json", (shared / "node.json").read_text)
    same(node, "plugin.json", (shared / "plugin.json").read_text)
    eventually(lambda: labels(agent.api)["nvidia.com/mig.config.state"] == "success", "the node has the labels")
    same(node, "annotations-of-the-node.json", lambda: annotations(agent.api))


def annotations(api):
    return json.dumps(api.objects[NODE]["metadata"]["annotations"], sort_keys=True, separators=(",", ":"))


def test_the_labels_of_paused_monitors(agent):
    node = agent.node
    node.up("dgx-h100", "--gpus", "1")
    node.sim("set --recovery-action 1")
    monitor = Monitor(node)
    monitor.start()
    try:
        agent.api.put(NODE, labels={"nvidia.com/gpu.deploy.dcgm-exporter": "true"})
        agent.start("--pause-monitors")
        node.start_kubelet()
        node.start_plugin(f"--agent-dir={agent.link.parent}", "--pause-monitors",
                          config={"health": {"recovery": {"autoReset": True}}})
        eventually(lambda: "monitoring is paused" in agent.log(), "the agent has paused")
        found = {name: value for name, value in labels(agent.api).items() if re.search("deploy|pause", name)}
        same(node, "labels-of-a-pause.json", lambda: json.dumps(found, sort_keys=True))
    finally:
        monitor.stop()


def test_the_fences_file_through_the_pod_to_the_service(node):
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    (node.dir / "fences.yaml").write_text(FENCES)
    start_service(node)
    node.start_plugin(config={"health": {"fencesFile": str(node.dir / "fences.yaml")}})
    node.wait_for(capacity=2, allocatable=1)
    stored = node.kubelet_dir / ".ndp-service-v1"
    same(node, "fences", (stored / "fences").read_text)
    same(node, "from-pod-with-fences", (stored / "from-pod").read_text)
    same(node, "ndp-fences", (node.kubelet_dir / ".ndp-fences").read_text)


def put_claims(api):
    for name, result in ALLOCATED.items():
        results = [{"request": "gpu", "driver": DRIVER, "pool": "n1"} | result]
        api.put(f"{CLAIMS}/{name}".replace("/default/", "/ns/"), metadata={"uid": name}, status={
            "allocation": {"devices": {"results": results}},
            "reservedFor": [{"resource": "pods", "name": f"pod-{name}", "uid": f"uid-{name}"}]})


def without_requests(text):
    """Each question has a random name."""
    return re.sub(r'"request":"(?!gpu")[^"]*"', '"request":RANDOM', comparable(text))


def without_the_driver(text):
    """The files of the driver may be corrected. tests/golden has them."""
    spec = json.loads(text)
    assert spec.pop("containerEdits")["mounts"]
    for edits in (device["containerEdits"] for device in spec["devices"]):
        for hook in edits.get("hooks", []):
            if hook["args"][3:5] == ["ndp", "/usr/bin/nvidia-ctk"]:  # since 0.6, in a script that lets it fail
                hook |= {"path": hook["args"][4], "args": ["nvidia-ctk", *hook["args"][5:]]}
    return json.dumps(spec)


@pytest.mark.long
def test_claims_from_the_api_server_through_the_agent_to_their_files(node, agents):
    machine_for_claims(node)
    agent = agents()
    dra = Dra(node)
    dra.agent = agent.link.parent
    put_claims(agent.api)
    prepare_as_nvidia(dra, "theirs", "gpu-3")
    agent.start()
    dra.serve(config=SHARES)
    eventually(lambda: "nvlinkGroup" in dra.devices()["gpu-0"]["attributes"], "the links are read")
    for name in ALLOCATED:
        assert isinstance(outcome := dra.prepare(name), list), outcome
    for name in "ndp-claims", "ndp-holders":
        same(node, name, (node.kubelet_dir / f".{name}").read_text)
    for name in ALLOCATED:
        same(node, f"claim-{name}.yaml", dra.cdi_file(name).read_text, without_the_driver)
    same_names(node, "files-of-cdi.txt", node.dir / "cdi")
    same_names(node, "files-of-dra.txt", node.kubelet_dir)
    node.await_events()
    node.xid(3, 48)
    eventually(lambda: agent.api.devices()["gpu-3"], "the slice has the taint")
    same(node, "dra-slices.json", (dra.agent / "dra-slices.json").read_text)
    same(node, "dra-cluster.json", (dra.agent / "dra-cluster.json").read_text)
    same(node, "resource-slice.json", lambda: json.dumps(agent.api.objects[FIRST]["spec"], sort_keys=True),
         lambda text: re.sub(r'"(generation|timeAdded)": [^,}]+', "", text))
    same_names(node, "files-of-an-agent.txt", dra.agent)


def test_a_claim_that_has_lost_its_mps_pipe(node):
    node.up("dgx-h100", "--gpus", "1")
    node.start_kubelet()
    stored = node.kubelet_dir / ".ndp-claims"
    with contextlib.closing(Mps(node)) as daemon:
        dra = Dra(node)
        dra.serve(*daemon.plugin_args, config={"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}})
        daemon.start()
        assert isinstance(outcome := dra.prepare("a", "gpu-0-share-0"), list), outcome
        node.write_config(SLOW)
        until_stored(stored, "lostPipe")
        same(node, "ndp-claims-lost-pipe", stored.read_text)


def test_the_question_about_a_claim_and_its_answer(node, agents):
    """Each is there only while the other program is silent."""
    node.up("dgx-h100", "--gpus", "1")
    dra = Dra(node)
    dra.serve()
    waiting = dra.call("Prepare", "share")
    dra.question("share")
    same(node, "dra-asked.json", (dra.agent / "dra-asked.json").read_text, without_requests)
    waiting.socket.close()

    agent = agents()
    put_claims(agent.api)
    shutil.copy(pathlib.Path(RECORD or LAST, "dra-asked.json"), agent.link.parent)
    agent.start()
    until_stored(agent.link.parent / "dra-answers.json", "10Gi")
    same(node, "dra-answers.json", (agent.link.parent / "dra-answers.json").read_text)


def test_the_service_keeps_what_the_agent_has_said_about_dra(node):
    node.up("dgx-h100", "--gpus", "1")
    start_service(node)
    Dra(node).start("--api=dra")
    same(node, "dra-cluster-of-a-service.json", (node.kubelet_dir / ".ndp-service-v1/agent/dra-cluster.json").read_text)


def kinds_of_lines(text):
    """The version, and the keys and types of each kind of line. Which calls a selftest makes is not a format."""
    lines = [json.loads(line) for line in text.splitlines()]
    return lines[0]["ndpRecording"], {tuple((key, type(value)) for key, value in line.items()) for line in lines}


def test_a_recording(node):
    node.up("a30", "--gpus", "2")
    node.partition(1, "2g.12gb*2")
    file = record(node)
    assert read(file)[-1]["exitStatus"] == 0
    same(node, "recording.jsonl", file.read_text, kinds_of_lines)


def test_mps(node):
    node.up("dgx-h100", "--gpus", "2")
    node.write_config({"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 2}]}}})
    daemon = Mps(node)
    daemon.simulate("one-user")
    daemon.start()
    try:
        eventually((daemon.root / ".ready").exists, "MPS is ready")
        same(node, "mps-started", (daemon.root / GPU / ".started").read_text)
        same(node, "mps-status", (daemon.root / GPU / ".status").read_text,
             # test_last_release.py shows that the last release ignores the line with the compute limit.
             lambda text: re.findall(r"(?m)^(\w+\t\w+)\t[^\t\n]+\t[^\t\n]+\t(.*)", text))
        same(node, "mps-exclusive-gpus", (daemon.root / ".exclusive-gpus").read_text)
        same_names(node, "files-of-mps.txt", daemon.root)
    finally:
        daemon.close()
