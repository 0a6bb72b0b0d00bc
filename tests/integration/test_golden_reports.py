"""/status.json, node.json, the gauges and the text of `ndp status`, against the files in tests/golden/reports.

Keys and gauges may be added. If a result is corrected, NDP_UPDATE_GOLDEN=1 writes the new values.
"""

import json
import os
import pathlib
import re

import pytest

from support.sim.node import GPU, eventually

GOLDEN = pathlib.Path(__file__).parents[1] / "golden/reports"
CONFIG = {"health": {"polling": {"interval": "200ms"}, "recovery": {"holdOff": "1h"}}}
GAUGES = r"(?m)^(?:# TYPE )?ndp_(?:devices\w*|registered|conditions|gpu_pods|gpus|driver_up|driver_released)\b.*\n"


def start(node, config):
    (node.dir / "agent").mkdir()
    (node.root / "etc").mkdir(exist_ok=True)
    (node.root / "etc/hostname").write_text("n1\n")
    node.start_kubelet()
    plugin = node.start_plugin(f"--agent-dir={node.dir / 'agent'}", config=CONFIG | config)
    eventually(lambda: plugin.status()["driver"]["linksRead"] and plugin.get("/readyz")[0] == 200, "it is ready")
    node.await_events()
    return plugin


def faults(node):
    node.up("dgx-h100", "--gpus", "4")
    node.sim("set --load 97 --power 612")
    plugin = start(node, {"devices": {"exclude": [{"index": 3}]}})
    node.wait_for(allocatable=3)
    node.allocate(3, pod="train")
    eventually(lambda: all(gpu["pods"] for gpu in plugin.status()["gpus"][:3]), "the pod is known")
    node.sim("set --memory-used 62976")
    eventually(lambda: all(gpu["use"]["memoryUsedMiB"] for gpu in plugin.status()["gpus"][:3]), "its memory is read")
    eventually(lambda: all(gpu["use"]["smActivityPercent"] for gpu in plugin.status()["gpus"][:3]), "GPM has answered")
    node.xid(0, 48)
    node.ndp("health", "fence", "1", "--reason", "fan")
    node.wait_for(allocatable=1)
    plugin.until_unhealthy(node.uuid(0), "Xid48")
    plugin.until_unhealthy(node.uuid(0), "RecoveryAction")
    eventually(lambda: plugin.named_status()["gpus"][0]["pods"] == ["default/train"], "the pod has its name", pause=0.1)
    return plugin


def divided(node):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(0, "7g.80gb")
    sharing = {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}
    plugin = start(node, {"flags": {"migStrategy": "mixed"}, "sharing": sharing})
    mig = node.gpus()[0]["mig"][0]
    node.xid(0, 61, "--gi", str(mig["gi"]))
    plugin.until_unhealthy(mig["uuid"], "Xid61")
    eventually(lambda: plugin.metric("ndp_mig_memory_bytes"), "its memory is read")
    return plugin


def outputs(node, plugin):
    """Without what differs from run to run. The settings and the labels have their own tests."""

    def stable(text):
        text = re.sub(r"\d{4}-\d\d-\d\dT[\d:.]+Z", "TIME", text.replace(str(node.dir), "DIR"))
        return re.sub(r'"endpoint": "[^"]+"', '"endpoint": "SOCKET"', text)

    def document(text):
        left_out = ("version", "settings", "labels", "recentChanges")
        return {key: type(value).__name__ if key in left_out else value
                for key, value in json.loads(stable(text)).items()}  # fmt: skip

    def text(*args):
        shown = node.ndp(*args).split("\nrecent changes:")[0]
        shown = re.sub(r"\n  (?=[^\s\d])(?!next:|pods:)", " ", shown)  # the length of a time moves the line breaks
        shown = re.sub(r"(?m)^processes .*\n(?: .*\n)*", "", shown)
        return f"$ ndp {' '.join(args)}\n" + re.sub(r"just\s+now|\d+\s+seconds\s+ago", "AGO", stable(shown))

    return {
        "status.json": document(plugin.get("/status.json")[1]),
        "node.json": document((node.dir / "agent/node.json").read_text()),
        "metrics.txt": "".join(re.findall(GAUGES, plugin.get("/metrics")[1])),
        "text.txt": text("status") + text("status", "0") + text("topology"),
    }


def without_added_keys(now, golden):
    if isinstance(now, dict) and isinstance(golden, dict) and golden:
        return {key: without_added_keys(now[key], golden[key]) for key in golden if key in now}
    if isinstance(now, list) and isinstance(golden, list) and len(now) == len(golden):
        return list(map(without_added_keys, now, golden, strict=True))
    return now


@pytest.mark.parametrize("scene", [faults, divided])
def test_the_node_is_reported_as_before(node, scene):
    for name, now in outputs(node, scene(node)).items():
        file = GOLDEN / f"{scene.__name__}-{name}"
        if name.endswith(".json"):
            golden = json.loads(file.read_text()) if file.exists() else None
            now = json.dumps(without_added_keys(now, golden), indent=1, ensure_ascii=False) + "\n"
        if os.environ.get("NDP_UPDATE_GOLDEN"):
            file.write_text(now)
        assert now == file.read_text(), file
