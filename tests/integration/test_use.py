"""Load, memory, power and temperature: in the metrics, the status and `kubectl ndp top`."""

import json
import pathlib
import re

import pytest

from support.sim.node import GPU, LASTING, eventually


def test_the_use_is_shown_with_its_pods_and_without_driver_calls(node, fleet):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(1, "7g.80gb")
    node.sim("set --load 97 --memory-used 2048 --power 612 --temperature 71")
    node.sim("set --sm-clock 1980 --memory-clock 2619 --memory-temperature 64 --energy 123456789012 --memory-load 41")
    node.sim("set --encoder-load 5 --decoder-load 6")
    node.start_kubelet()
    plugin = node.start_plugin("--dcgm-metrics", "--mig-strategy=mixed", "--rescan-interval=1h", "--node-name=n1",
                               config={"health": {"polling": {"interval": "1h"}}})
    node.wait_for(allocatable=1)
    node.allocate(1, pod="train")
    eventually(lambda: plugin.metric("ndp_gpu_pods", used_by="default/train") and plugin.status()["links"],
               "the pod has its name", pause=0.1)
    calls = node.calls() | {"nvmlEventSetWait_v2": 0, "nvmlErrorString": 0}
    gpu = node.gpus()[0]
    labels = {"gpu": "0", "UUID": gpu["uuid"], "pci_bus_id": "0000" + gpu["pci"].upper(), "device": "nvidia0",
              "modelName": gpu["name"], "Hostname": "n1", "hostname": "n1", "namespace": "default", "pod": "train",
              "container": "main"}
    gauges = {"GPU_UTIL": 97, "FB_USED": 2048, "POWER_USAGE": 612, "GPU_TEMP": 71, "SM_CLOCK": 1980, "MEM_CLOCK": 2619,
              "MEMORY_TEMP": 64, "MEM_COPY_UTIL": 41, "ENC_UTIL": 5, "DEC_UTIL": 6, "XID_ERRORS": 0,
              "ROW_REMAP_FAILURE": 0, "VGPU_LICENSE_STATUS": 0}
    counters = {"TOTAL_ENERGY_CONSUMPTION": 123456789012, "PCIE_REPLAY_COUNTER": 0, "ECC_DBE_VOL_TOTAL": 0,
                "CORRECTABLE_REMAPPED_ROWS": 0, "UNCORRECTABLE_REMAPPED_ROWS": 0}
    # From dcgm-exporter 4.9 on.
    labels["DCGM_FI_SYSTEM_DRIVER_VERSION"] = labels["DCGM_FI_DRIVER_VERSION"] = plugin.status()["driver"]["version"]
    gauges |= {"GPU_UTIL_RATIO": 0.97, "MEMORY_UTIL_RATIO": 0.41, "ENC_UTIL_RATIO": 0.05, "DEC_UTIL_RATIO": 0.06,
               "SM_CLOCK_HERTZ": 1.98e9, "MEMORY_CLOCK_HERTZ": 2.619e9, "BOARD_POWER_WATTS": 612, "XID_ERROR": 0,
               "GPU_TEMP_CELSIUS": 71, "MEMORY_TEMP_CELSIUS": 64, "ROW_REMAP_FAILED": 0}
    for new, old in {"USED": "USED", "FREE": "FREE", "RESERVED": "RESERVED", "CAPACITY": "TOTAL"}.items():
        gauges[f"FB_{new}_BYTES"] = plugin.metric(f"DCGM_FI_DEV_FB_{old}", **labels) * 2**20
    counters |= {"GPU_ENERGY_JOULES_TOTAL": 123456789.012, "PCIE_REPLAY_TOTAL": 0, "ROW_REMAP_CORRECTABLE_TOTAL": 0,
                 "ROW_REMAP_UNCORRECTABLE_TOTAL": 0}
    assert plugin.metric("DCGM_FI_PROF_GR_ENGINE_UTIL_RATIO", **labels) == 0.97
    served = plugin.get("/metrics")[1]
    for name, value in (gauges | counters).items():
        assert plugin.metric(f"DCGM_FI_DEV_{name}", **labels) == value
        assert f"# TYPE DCGM_FI_DEV_{name} {'counter' if name in counters else 'gauge'}\n" in served
    memory = sum(plugin.metric(f"DCGM_FI_DEV_FB_{part}") for part in ("USED", "FREE", "RESERVED"))
    assert memory == pytest.approx(plugin.status()["gpus"][0]["memoryMiB"], abs=2)
    docs = (pathlib.Path(__file__).parents[2] / "docs/reference/metrics.md").read_text()
    assert [name for name in re.findall(r"# TYPE DCGM_FI_DEV_(\w+)", served) if f"`{name}`" not in docs] == []
    for name, value in {"load_ratio": 0.97, "memory_used_bytes": 2**31, "power_watts": 612,
                        "temperature_celsius": 71, "idle_seconds": 0}.items():
        assert plugin.metric(f"ndp_gpu_{name}", gpu=gpu["uuid"]) == value
    assert plugin.metric("DCGM_FI_DEV_GPU_TEMP", gpu="1", GPU_I_PROFILE="7g.80gb") == 71
    for name in ("ndp_gpu_load_ratio", "ndp_gpu_idle_seconds", "DCGM_FI_DEV_GPU_UTIL"):
        assert plugin.get("/metrics")[1].count(name + "{") == 1, "MIG has none"
    assert "2.0/80 GiB" in plugin.get("/")[1]
    fleet.add_node("n1")
    fleet.add_pod("default/train", "n1")
    fleet.add_plugin("n1", **plugin.status())
    for text in (node.ndp("status"), fleet.run("top")):
        assert "97% 2.0/80 GiB 612 W 71 °C" in " ".join(text.split())
    assert node.calls() | {"nvmlEventSetWait_v2": 0, "nvmlErrorString": 0} == calls
    node.ndp("release")
    assert "ndp_gpu_power_watts" not in plugin.get("/metrics")[1]


def test_polls_follow_the_use_and_write_nothing(node):
    def use():
        """Without the activity, which appears after a second."""
        return {key: value for key, value in plugin.status()["gpus"][0]["use"].items() if "Activity" not in key}

    def files():
        return {path: path.stat().st_mtime_ns for path in [node.root / "node.json", *node.kubelet_dir.glob(".ndp-*")]
                if path.is_file()}

    node.up("dgx-h100", "--gpus", "1")
    node.sim("function --function nvmlDeviceGetPowerUsage --missing")
    node.sim("function --function nvmlDeviceGetMemoryInfo_v2 --error no-permission")
    node.sim("set --clock-reasons 128")
    node.start_kubelet()
    plugin = node.start_plugin(f"--agent-dir={node.root}", config={"health": {"polling": {"interval": "100ms"}}})
    eventually(lambda: plugin.conditions() and plugin.get("/readyz")[0] == 200, "it has settled")
    first = use()
    assert first.keys() == {"loadPercent", "temperatureCelsius", "idleSince", "pcieGeneration", "pcieLanes"}
    node.until_called("nvmlDeviceGetUtilizationRates", 3)
    assert use() == first
    assert not node.calls().get("nvmlDeviceGetClockInfo"), "only dcgm-exporter's names need it without load"
    before = files()
    node.sim("set --load 50")
    eventually(lambda: "idleSince" not in use(), "it is busy")
    node.sim("set --load 0")
    assert eventually(lambda: use()["idleSince"], "it is idle again") > first["idleSince"]
    assert files() == before and "DCGM" not in plugin.get("/metrics")[1]


def test_the_last_xid_has_dcgm_exporters_name(node):
    def until(xid, **labels):
        eventually(lambda: plugin.metric("DCGM_FI_DEV_XID_ERRORS", err_code=str(xid), **labels) == xid,
                   f"{labels} has XID {xid}", pause=0.1)
        assert plugin.metric("DCGM_FI_DEV_XID_ERROR", err_code=str(xid), **labels) == xid

    node.up("dgx-h100", "--gpus", "3")
    node.partition(2, "3g.40gb*2")
    for function in ("GetClockInfo", "GetEncoderUtilization", "GetTotalEnergyConsumption", "GetNumGpuCores"):
        node.sim(f"function --function nvmlDevice{function} --missing")
    node.start_kubelet()
    args = ("--dcgm-metrics", "--mig-strategy=mixed")
    plugin = node.start_plugin(*args, config=LASTING)
    node.wait_for(allocatable=2)
    node.await_events()
    until(0, gpu="0", err_msg="No Error")
    assert plugin.conditions() == [] and "ENC_UTIL" not in plugin.get("/metrics")[1]
    first, second = (str(mig["gi"]) for mig in node.gpus()[2]["mig"])
    node.xid(0, 13)
    node.xid(1, 79)
    node.xid(2, 31, "--gi", first)
    until(13, gpu="0")
    until(79, gpu="1")
    until(31, gpu="2", GPU_I_ID=first)
    until(0, gpu="2", GPU_I_ID=second)
    node.ndp("health", "clear", "0")
    until(0, gpu="0")
    plugin.stop()
    plugin = node.start_plugin(*args, config=LASTING)
    until(79, gpu="1")


def test_the_time_of_a_release_does_not_count_as_idle(node):
    def idle_since():
        return plugin.status()["gpus"][0].get("use", {}).get("idleSince")

    plugin = node.serve("pcie-t4", 4, config=LASTING)
    before = eventually(idle_since, "the GPU is idle")
    node.ndp("release")
    node.ndp("resume")
    assert eventually(idle_since, "it is polled again") > before


def test_top_shows_idle_pods_first(fleet):
    def gpu(index, pod, use, shares=1):
        return {"index": index, "pods": [pod], "memoryMiB": 81559, "offered": {GPU: shares}, "use": use}

    idle = {"loadPercent": 0, "memoryUsedMiB": 1024, "powerMilliwatts": 70000, "temperatureCelsius": 31,
            "idleSince": "2026-12-01T12:00:00Z"}
    busy = {"loadPercent": 98, "memoryUsedMiB": 61440, "powerMilliwatts": 650000, "temperatureCelsius": 68}
    fleet.add_node("n1")
    assert fleet.run("top") == "No pod has a GPU.\n"
    fleet.add_pod("web/embed", "n1")
    fleet.add_pod("ml/train", "n1", gpus=2, startTime="2026-12-04T11:15:00Z")
    fleet.add_pod("ml/notebook", "n1")
    fleet.add_pod("ml/done", "n1", phase="Succeeded")
    fleet.api.objects["/api/v1/namespaces/ml/pods/notebook"]["metadata"]["uid"] = "hidden-name"
    fleet.add_plugin("n1", time="2026-12-04T12:00:00Z", gpus=[
        gpu(0, "hidden-name", idle), gpu(1, "ml/train", idle), gpu(2, "ml/train", busy), gpu(3, "web/embed", busy, 4)])
    docs = (pathlib.Path(__file__).parents[2] / "docs/monitoring.md").read_text()
    assert fleet.run("top") == docs.split("$ kubectl ndp top\n")[1].split("```")[0]

    assert fleet.run("top", "-n", "other") == "No pod in the namespace other has a GPU.\n"

    fleet.add_node("n2")
    fleet.add_pod("ml/alone", "n2")
    shown = json.loads(fleet.run("top", "-n", "ml", "-o", "json"))
    assert [(pod["name"], pod.get("idleSeconds"), pod["use"].get("loadPercent")) for pod in shown["pods"]] == [
        ("notebook", 259200, 0), ("train", 2700, 49), ("alone", None, None)]
    assert len(shown["unknown"]) == 1 and "not known: the use of GPUs on n2" in fleet.run("top")
    fleet.add_pod("ml-dev/alone", "n2")
    assert [pod["namespace"] for pod in json.loads(fleet.run("top", "-o", "json"))["pods"][2:]] == [
        "ml", "ml-dev", "web"]
    fleet.api.refuse = {"/pods": 403}
    assert "n1 and 1 more: the pods cannot be read: 403" in fleet.run("top")
