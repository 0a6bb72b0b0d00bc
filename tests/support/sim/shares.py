"""Claims for a share of a GPU's memory, and the limits that their containers would get."""

import json
import pathlib
import subprocess
import tempfile

from support.sim.dra import Dra, results
from support.sim.memory_limits import HOOK, HOOKS_1_20_1, install

# In place of NVIDIA's hook: prints the GPU and the limit that it would set.
PRINT_LIMIT = """#!/bin/sh
case "$*" in *--help) echo NVIDIA_GPU_MEMORY_LIMIT; exit; esac
for last; do :; done
echo "$last" "$(sed 's/.*LIMIT=\\([0-9]*\\).*/\\1/' "$(sed 's/.*"bundle":"\\(.*\\)"}/\\1/')/config.json")"
"""


def up(node, gpus=2, profile="dgx-h100"):
    """A node that can enforce limits."""
    node.up(profile, "--gpus", str(gpus))
    node.sim("driver upgrade", "--version", "615.20.01")
    install(node, "usr/bin/nvidia-ctk", HOOKS_1_20_1)
    install(node, "bin/sh")
    return Dra(node)


def shares(*amounts):
    """Each is a device and its memory, in a request of its own."""
    return {"results": [results(device, request=f"r{n}", shareID=f"id{n}", consumedCapacity={"memory": memory})[0]
                        for n, (device, memory) in enumerate(amounts)]}


def prepare(dra, uid, *amounts):
    """The names of the CDI entries."""
    call = dra.call("Prepare", uid)
    dra.answer(**{uid: shares(*amounts)})
    outcome = call.outcomes()[uid]
    assert isinstance(outcome, list), outcome
    return [device[3].split("=")[1] for device in outcome]


def limits(dra, *entries):
    """Runs the hooks of a container with these entries, as a runtime does. Returns the last limit of each GPU."""
    program = dra.node.dir / "print-limit"
    program.write_text(PRINT_LIMIT)
    program.chmod(0o755)
    hooks = {entry["name"]: entry["containerEdits"].get("hooks", [])
             for file in (dra.node.dir / "cdi").glob("k8s.gpu*") for entry in json.loads(file.read_text())["devices"]}
    found = {}
    with tempfile.TemporaryDirectory(dir=dra.node.dir) as bundle:
        pathlib.Path(bundle, "config.json").touch()
        state = json.dumps({"id": "c", "bundle": bundle, "annotations": {"bundle": "/set/by/the/pod"}})
        for entry in entries:
            mine = [hook["args"] for hook in hooks[entry] if HOOK in hook["args"]]
            if mine and "ndp-limit" in " ".join(mine[0]):
                (args,) = mine
                args[2] = args[2].replace("/run/", f"{dra.node.dir}/")
                args[args.index(HOOK) - (2 if "hook" in args else 1)] = str(program)
                gpu, mib = subprocess.check_output(args, input=state, text=True).split()
                found[gpu] = int(mib)
    return found


def memory(plugin, gpu=0):
    return {each["claim"]: each["memoryMiB"] for each in plugin.status()["gpus"][gpu].get("claimMemory", [])}
