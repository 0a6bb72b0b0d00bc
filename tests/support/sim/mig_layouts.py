"""Configures MIG layouts, and waits until they are in force."""

import json

from support.sim.node import eventually

MIG = "nvidia.com/mig-"
CHANGES = {"nvmlDeviceSetMigMode", "nvmlDeviceCreateGpuInstanceWithPlacement", "nvmlComputeInstanceDestroy"}


def config(layout, **mig):
    return {"rescanInterval": "1s", "mig": {"layout": layout, **mig}}


def own(node, entries):
    file = node.dir / "layouts.yaml"
    file.write_text(f"version: v1\nmig-configs:\n  mine: [{entries}]\n")
    return config("mine", configFile=str(file))


def on(devices, gpus="all"):
    return f"{{devices: {gpus}, mig-enabled: true, mig-devices: {{{devices}}}}}"


def up(node, profile="dgx-h100", gpus=1):
    node.up(profile, "--gpus", str(gpus))
    # Otherwise each close of the driver waits up to 5 s for this call.
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    node.start_kubelet()


def profiles(node):
    return [sorted(mig["profile"] for mig in gpu["mig"]) if gpu["migMode"] else None for gpu in node.gpus()]


def uuids(node):
    return {mig["uuid"] for gpu in node.gpus() for mig in gpu["mig"]}


def until_state(plugin, name, state="success"):
    eventually(lambda: plugin.status()["migLayout"] == {"name": name, "state": state}, f"{name}: {state}", pause=0.1)


def until_condition(plugin, *words):
    return eventually(lambda: plugin.conditions(*words), f"a condition has {words}", pause=0.1)[0]


def diff(node, settings, ok=True):
    (node.dir / "next.yaml").write_text(json.dumps(settings))
    return node.ndp("config", "diff", str(node.dir / "next.yaml"), ok=ok)
