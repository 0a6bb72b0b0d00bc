"""`kubectl ndp` at a terminal and in a pipe: widths, typing errors and foreign text."""

import contextlib
import json
import os
import pty
import subprocess
import termios

from support.sim.node import BIN, LIMIT_S

NODE = "gke-production-gpu-pool-a100-5f3a9c1e-x7k2"
POD = "research-team/finetune-large-model-2026-12-01-worker-6d4b75cb6d-abcde"


def at_terminal(fleet, width, *args):
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (24, width))
    with subprocess.Popen([BIN / "kubectl-ndp", *args], stdout=theirs, env=fleet.env) as program:
        os.close(theirs)
        data = b""
        with contextlib.suppress(OSError):  # how Linux tells that the other side has closed
            while part := os.read(ours, 4096):
                data += part
        assert program.wait(LIMIT_S) == 0
    os.close(ours)
    return data.decode().splitlines()


def test_tables_fit_the_terminal_and_are_whole_in_a_pipe(fleet):
    fleet.add_node(NODE, healthy=7, labels={"nvidia.com/gpu.product": "A100-SXM4-80GB"})
    fleet.add_pod(POD, NODE)
    fault = " ".join(["word"] * 1000)
    fleet.add_plugin(NODE, conditions=[{"reason": "Xid79", "blocks": True, "message": fault}],
                     gpus=[{"index": 0, "pods": [POD], "use": {"loadPercent": 97, "temperatureCelsius": 71}}])
    for args in (), ("top",):
        for width in 80, 120:
            assert max(map(len, at_terminal(fleet, width, *args))) <= width
    assert "MODEL" in at_terminal(fleet, 120)[2]
    assert "97%" in at_terminal(fleet, 80, "top")[1]
    assert at_terminal(fleet, 200, "top") == fleet.run("top").splitlines()
    assert fleet.run("top").splitlines()[1].split()[:2] == [POD, NODE]
    assert fleet.run().splitlines()[1].endswith(fault)


def test_characters_that_reverse_text_are_escaped(fleet):
    text = "a\u202eb"
    fleet.add_node("n1", healthy=7)
    fleet.add_pod("ml/p", "n1", phase="Failed", message=text)
    fleet.add_pod("ml/runs", "n1")
    fleet.add_plugin("n1", conditions=[{"reason": "Xid79", "blocks": True, "message": text}], gpus=[
        {"index": 0, "memoryShares": "enforced", "claimMemory": [{"claim": text, "memoryMiB": 1}]}])
    for args in (), ("-o", "json"), ("top",), ("top", "-o", "json"), ("why", "ml/p"):
        shown = fleet.run(*args)
        assert "a\\u202eb" in shown and text not in shown, args
    assert json.loads(fleet.run("-o", "json"))["nodes"][0]["why"] == text


def test_version_and_typing_errors_need_no_cluster(fleet):
    fleet.env["KUBECONFIG"] = "/none"
    version = subprocess.check_output([BIN / "ndp-kube", "--version"], text=True)
    for args in ("--version",), ("version",), ("--context=x", "version"):
        assert fleet.run(*args) == version
    for typed, meant in ("wyh", "why"), ("migarte", "migrate"), ("verison", "version"):
        assert f"did you mean `kubectl ndp {meant}`?" in fleet.run(typed, status=2)
    assert "did you mean `kubectl ndp node NODE reset 0 --dry-run`?" in fleet.run("reset", "0", "--dry-run", status=2)
    assert "did you mean --namespace?" in fleet.run("top", "--namepsace=ml", status=2)


def test_a_large_fleet_calls_only_the_queried_nodes_healthy(fleet):
    for i in range(130):
        fleet.add_node(f"n{i:03}", *([7, 7] if i == 129 else []))
        fleet.add_plugin(f"n{i:03}", gpus=[])
    assert "Queried 100 of 130 nodes, and 100 answered" in fleet.run()
    assert sum("/proxy/" in path for path, _ in fleet.seen) == 100
    assert [name for name, each in fleet.nodes().items() if each["reported"] or "degraded" in each] == [
        f"n{i:03}" for i in [*range(99), 129]]
    lines = [" ".join(line.split()) for line in at_terminal(fleet, 120)]
    assert lines[0].startswith("GPU nodes: 130, no known problem.")
    assert lines[3:5] == ["100 healthy nodes L4 799 799 0 0", "30 other nodes L4 240 240 0 0 no known problem"]
