"""What a container gets from each way to hand out devices."""

import itertools

from support.sim.node import GPU, eventually, signal

FOLDER = "/var/run/nvidia-container-devices"
LISTS = [("envvar",), ("volume-mounts",), ("cdi-cri",), ("cdi-annotations",), ("envvar", "volume-mounts"),
         ("envvar", "cdi-annotations", "cdi-cri")]


def use(strategies, ids="uuid", specs=False):
    return {"flags": {"plugin": {"deviceListStrategy": list(strategies), "deviceIDStrategy": ids,
                                 "passDeviceSpecs": specs}}}


def wanted(strategies, names, specs):
    cdi = [f"k8s.device-plugin.nvidia.com/gpu={name}" for name in names]
    plain = {"envvar", "volume-mounts"} & set(strategies)
    return {
        "visible": FOLDER if "volume-mounts" in plain else ",".join(names) if plain else None,
        "mounts": [f"{FOLDER}/{name}" for name in names] if "volume-mounts" in plain else [],
        "nodes": ["/dev/nvidia1", "/dev/nvidia3"] if specs and plain else [],
        "cdi": cdi if "cdi-cri" in strategies else [],
        "annotations": [",".join(cdi)] if "cdi-annotations" in strategies else [],
    }


def test_each_strategy_with_either_name_of_a_device(node):
    """The configuration changes while one plugin runs. Pods name ids in any order, and some of them twice."""
    node.up("dgx-h100", "--gpus", "4")
    node.start_kubelet()
    plugin = node.start_plugin("--rescan-interval=200ms", config={})
    node.wait_for(capacity=4, allocatable=4)
    uuids = [node.uuid(1), node.uuid(3)]

    def given():
        answer = node.do("raw-allocate", resource=GPU, devices=[uuids[1], uuids[0], uuids[1]])["response"]
        return {
            "visible": answer["envs"].get("NVIDIA_VISIBLE_DEVICES"),
            "mounts": [mount["containerPath"] for mount in answer["mounts"]],
            "nodes": [device["containerPath"] for device in answer["devices"]][:2],
            "cdi": answer["cdiDevices"],
            "annotations": list(answer["annotations"].values()),
        }

    for ids, (number, strategies) in itertools.product(["uuid", "index"], enumerate(LISTS)):
        specs = (number % 2 == 0) == (ids == "uuid")
        node.write_config(use(strategies, ids, specs))
        expected = wanted(strategies, uuids if ids == "uuid" else ["1", "3"], specs)
        eventually(lambda: given() == expected, f"{strategies} by {ids}: {expected}")
    assert len(node.events("register")) == 1

    # A container would not start with a node that is missing.
    node.write_config(use(["envvar"], specs=True))
    eventually(lambda: given()["nodes"], "device nodes are handed out")
    node.remove_device("/dev/nvidia1")
    plugin.until_unhealthy(uuids[0], "DeviceNodeMissing", "/dev/nvidia1")
    node.wait_for(capacity=4, allocatable=3)


def test_auto_finds_out_whether_a_runtime_brings_the_driver(node):
    """The choice depends on what the plugin's own container was given."""
    node.up("dgx-h100", "--gpus", "2")
    node.remove_device("/dev/nvidia-uvm")
    node.start_kubelet()
    plugin = node.start_plugin("--device-list-strategy=auto", "--rescan-interval=200ms")
    node.wait_for(capacity=2, allocatable=0)  # CUDA needs this node, and no runtime makes it
    assert plugin.conditions("/dev/nvidia-uvm", blocks=True)
    node.add_device("/dev/nvidia-uvm", 508, 0)
    node.wait_for(capacity=2, allocatable=2)
    assert plugin.status()["deviceList"]["strategy"] == "driver-mounts"

    def answer():
        return node.do("raw-allocate", resource=GPU, devices=[node.uuid(1)])["response"]

    response = answer()
    assert response["envs"]["NVIDIA_VISIBLE_DEVICES"] == "void" and response["cdiDevices"] == []
    nodes = {device["containerPath"] for device in response["devices"]}
    assert nodes == {"/dev/nvidia1", "/dev/nvidiactl", "/dev/nvidia-uvm", "/dev/nvidia-uvm-tools", "/dev/nvidia-modeset",
                     "/dev/dri/renderD129"}
    node.sim("driver upgrade --version 575.57.08")
    new = "/usr/lib64/libnvidia-gpucomp.so.575.57.08"
    eventually(lambda: new in [mount["containerPath"] for mount in answer()["mounts"]], "the new driver is mounted")

    library = "/usr/lib64/libnvidia-ml.so.575.57.08"
    mountinfo = node.dir / "root/proc/self/mountinfo"
    mountinfo.parent.mkdir(parents=True, exist_ok=True)
    mountinfo.write_text(f"710 700 259:1 {library} {library} ro,nosuid - ext4 /dev/root rw\n")
    plugin.signal(signal.SIGHUP)
    variables = dict.fromkeys(["NVIDIA_VISIBLE_DEVICES", "NDP_VISIBLE_DEVICES"], node.uuid(1))
    eventually(lambda: answer()["envs"] == variables, "a runtime brings the driver")
    assert answer()["mounts"] == [] and library in plugin.status()["deviceList"]["why"]
