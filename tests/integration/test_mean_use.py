"""The mean load between two polls, the activity that GPM measures, and who is idle."""

import json
import pathlib
import re
import signal
import time

import pytest

from support.sim.node import GPU, LASTING, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import Instance
from support.sim.record import record, replay, unanswered
from support.sim.use import run_process, time_sliced

POLL, SAMPLES = "nvmlDeviceGetTemperature", "nvmlDeviceGetSamples"
SUPPORT, ALLOC, FREE, SAMPLE, METRICS = (
    f"nvmlGpm{name}" for name in ("QueryDeviceSupport", "SampleAlloc", "SampleFree", "SampleGet", "MetricsGet"))
DOCS = pathlib.Path(__file__).parents[2] / "docs/reference"


def use(plugin, gpu=0):
    return plugin.status()["gpus"][gpu].get("use", {})


def until_use(plugin, gpu=0, **wanted):
    """None stands for a value that is omitted."""
    eventually(lambda: {key: use(plugin, gpu).get(key) for key in wanted} == wanted, f"GPU {gpu} has {wanted}")


def serve(node, gpus, *commands, args=(), config=LASTING):
    node.up("dgx-h100", "--gpus", str(gpus))
    for command in commands:
        node.sim(command)
    node.start_kubelet()
    plugin = node.start_plugin(*args, config=config)
    eventually(lambda: use(plugin), "the GPUs are polled")
    return plugin


def top(fleet, *args):
    return [" ".join(line.split()) for line in fleet.run("top", *args).splitlines()]


@pytest.mark.long
def test_a_gpu_that_works_for_50_ms_every_10_s_is_never_idle(node):
    """GPU 0 has GPM, 1 has none, and 2 does not work. Like the default interval, this one is longer than a pause."""
    plugin = serve(node, 3, "set --load 100 --burst-ms 50 --burst-period-ms 10000", "set --gpu 1 --gpm 0",
                   "set --gpu 2 --load 0", config={"health": {"polling": {"interval": "11s"}}})

    def measured_twice():
        gpus = plugin.status()["gpus"]
        assert ["idleSince" in gpu["use"] for gpu in gpus[:2]] == [False, False]
        return "idleSince" in gpus[2]["use"] and all("smActivityPercent" in gpus[gpu]["use"] for gpu in (0, 2))

    eventually(measured_twice, "two regular polls have ended", limit_s=90)
    assert [plugin.metric("ndp_gpu_load_ratio", index=gpu) for gpu in "012"] == [0.01, 0.01, 0]


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_a_pod_that_uses_one_multiprocessor_is_pointed_out(node, fleet, api):
    node.up("dgx-h100", "--gpus", "1")
    node.sim("set --load 87 --sm-activity 65 --tensor-activity 20 --memory-activity 1710 --memory-used 2048")
    KINDS["k3s with the toolkit"].install(node.root)
    instance = Instance(node, api, config=LASTING).serve(1)
    instance.admit("one", "gpu-0")
    plugin = instance.plugin
    until_use(plugin, loadPercent=87, smActivityPercent=0.65, tensorActivityPercent=0.2, memoryActivityPercent=17.1)
    (pod,) = eventually(lambda: plugin.status()["gpus"][0]["podUse"], "the pod has figures")
    for name, value in {"sm": 0.0065, "tensor": 0.002, "memory": 0.171}.items():
        assert plugin.metric(f"ndp_gpu_{name}_activity_ratio", index="0") == value
        assert plugin.metric(f"ndp_pod_gpu_{name}_activity_ratio", index="0") == value
    assert re.search(r"\nload +87%, SM activity 0.7%\n", node.ndp("status", "0"))
    assert re.search(r'aria-label="SM activity".*?<span>0.7%', plugin.get("/")[1])
    fleet.add_node("n1")
    fleet.add_pod("default/one", "n1", uid=pod["pod"])
    fleet.add_plugin("n1", **plugin.status())
    assert "87% 0.7% (low) 2.0/80 GiB" in top(fleet)[1]


def test_top_suggests_a_share_only_for_a_busy_pod_with_one_gpu(fleet):
    def gpu(index, pod, load, sm, shares=1):
        return {"index": index, "pods": [pod], "memoryMiB": 81559, "offered": {GPU: shares},
                "use": {"loadPercent": load, "memoryUsedMiB": 2048, "smActivityPercent": sm}}

    fleet.add_node("n1")
    fleet.add_pod("ml/train", "n1")
    fleet.add_pod("web/rank", "n1")
    fleet.add_plugin("n1", gpus=[gpu(0, "ml/train", 99, 95.6), gpu(1, "web/rank", 87, 0.65)])
    printed = (DOCS.parent / "monitoring.md").read_text().split("$ kubectl ndp top\n")[2].split("```")[0]
    assert fleet.run("top") == printed

    fleet.add_node("n2")
    for pod in "rare", "five", "share", "old":
        fleet.add_pod(f"x/{pod}", "n2")
    fleet.add_pod("x/two", "n2", gpus=2)
    fleet.add_plugin("n2", gpus=[gpu(0, "x/rare", 2, 2), gpu(1, "x/five", 90, 5), gpu(2, "x/share", 90, 1, shares=4),
                                 gpu(3, "x/old", 90, None), gpu(4, "x/two", 90, 1), gpu(5, "x/two", 90, 2)])
    pods = json.loads(fleet.run("top", "-o", "json"))["pods"]
    assert {pod["name"]: pod["use"].get("smActivityPercent") for pod in pods} == {
        "train": 95.6, "rank": 0.65, "rare": 2, "five": 5, "share": None, "old": None, "two": 1.5}
    assert [pod["name"] for pod in pods if pod.get("lowSmActivity")] == ["rank"]
    assert "(low)" not in fleet.run("top", "-n", "x")


def test_dcgm_exporters_profiling_metrics_are_means_and_its_utilization_is_not(node):
    """The mean is about 50 %. The period is no multiple of the polls', so some poll meets a pause or a burst."""
    plugin = serve(node, 1, "set --load 100 --burst-ms 215 --burst-period-ms 430", args=["--dcgm-metrics"])
    eventually(lambda: 0.3 < plugin.metric("DCGM_FI_PROF_SM_ACTIVE") < 0.7, "GPM has two samples")
    eventually(lambda: 0.3 < plugin.metric("DCGM_FI_PROF_GR_ENGINE_ACTIVE") < 0.7 and
               not 20 < plugin.metric("DCGM_FI_DEV_GPU_UTIL") < 80, "the two differ", pause=0.03)

    node.sim("set --burst-period-ms 0 --load 99 --sm-activity 9560 --tensor-activity 9280 --memory-activity 1710")
    node.sim("set --pcie-sent 3")
    wanted = {("GR_ENGINE_ACTIVE", "GR_ENGINE_UTIL_RATIO"): 0.99, ("SM_ACTIVE", "SM_UTIL_RATIO"): 0.956,
              ("PIPE_TENSOR_ACTIVE", "TENSOR_UTIL_RATIO"): 0.928, ("DRAM_ACTIVE", "DRAM_UTIL_RATIO"): 0.171,
              ("PCIE_TX_BYTES", "PCIE_TX_BYTES_PER_SECOND"): 3 << 20, ("PCIE_RX_BYTES", "NVLINK_TX_BYTES"): 0}
    eventually(lambda: all(plugin.metric(f"DCGM_FI_PROF_{name}", gpu="0") == pytest.approx(value)
                           for names, value in wanted.items() for name in names), "all have their units")
    served = re.findall(r"# TYPE DCGM_FI_PROF_(\w+) gauge", plugin.get("/metrics")[1])
    docs = (DOCS / "metrics.md").read_text()
    assert len(served) == 24 and [name for name in served if f"`{name}`" not in docs] == []


@pytest.mark.parametrize("fault", ["--missing", "--error unknown", "--error no-permission"])
@pytest.mark.parametrize("function", [SUPPORT, ALLOC, SAMPLE, METRICS])
def test_a_failure_of_gpm_only_omits_its_values(node, function, fault):
    plugin = serve(node, 1, "set --load 40", f"function --function {function} {fault}",
                   f"function --function {SAMPLES} {fault}")
    eventually(lambda: node.calls().get(function) or fault == "--missing", "it is tried", pause=0.1)
    node.until_called(POLL, 15)
    assert use(plugin)["loadPercent"] == 40 and "smActivityPercent" not in use(plugin)
    assert plugin.conditions() == [] and node.resources()[GPU]["allocatable"] == 1


def test_values_of_gpm_come_back_after_a_failure(node):
    plugin = serve(node, 1, "set --load 40", f"function --function {SUPPORT} --error unknown")
    node.until_called(SUPPORT, 1)
    node.sim(f"function --function {SUPPORT} --ok")
    until_use(plugin, smActivityPercent=40)
    node.sim(f"function --function {SAMPLE} --error unknown")
    until_use(plugin, loadPercent=40, smActivityPercent=None)
    node.sim(f"function --function {SAMPLE} --ok")
    until_use(plugin, smActivityPercent=40)


def test_while_one_gpu_hangs_in_gpm_the_others_are_polled_without_it(node):
    """The simulated library aborts if two calls of GPM overlap."""
    plugin = serve(node, 8, "set --load 40")
    until_use(plugin, 7, smActivityPercent=40)
    node.sim(f"function --gpu 0 --function {SAMPLE} --hang")
    until_use(plugin, 7, smActivityPercent=None)
    node.sim("set --load 60")
    for gpu in range(1, 8):
        until_use(plugin, gpu, loadPercent=60, smActivityPercent=None)
    node.sim(f"function --gpu 0 --function {SAMPLE} --ok")
    for gpu in range(8):
        until_use(plugin, gpu, smActivityPercent=60)


def test_a_timeout_of_gpm_counts_as_any_other_and_is_not_repeated(node):
    def withheld():
        return {device["id"] for each in node.lists() for device in each["devices"] if device["health"] != "Healthy"}

    plugin = serve(node, 2, config=quick())
    until_use(plugin, smActivityPercent=0)
    plugin.signal(signal.SIGSTOP)  # a slow call that succeeds would excuse the slow failure
    node.sim(f"function --gpu 0 --function {SAMPLE} --latency 3s")
    node.sim(f"function --gpu 0 --function {SAMPLE} --error unknown")
    plugin.signal(signal.SIGCONT)
    eventually(lambda: re.search(rf"a driver call has timed out.*{SAMPLE}", plugin.log()), "the gate closes")
    eventually(lambda: withheld() and "smActivityPercent" not in use(plugin) and not node.unhealthy(),
               "the GPU was withheld, and works without GPM", pause=0.1)
    samples = node.calls()[SAMPLE]
    eventually(lambda: node.calls()[SAMPLE] >= samples + 4, "the other GPU is still sampled")
    assert plugin.log().count("a driver call has timed out") == 1 and withheld() == {node.uuid(0)}


@pytest.mark.parametrize("functions", [
    [SAMPLE], ["nvmlDeviceGetEncoderUtilization", "nvmlDeviceGetDecoderUtilization"],
    ["nvmlDeviceGetEnforcedPowerLimit", "nvmlDeviceGetMaxClockInfo"]], ids=["GPM", "video", "limits"])
def test_a_query_that_times_out_from_the_start_is_not_repeated(node, functions):
    faults = [f"function --function {name} {fault}" for name in functions
              for fault in ("--latency 2s", "--error unknown")]
    serve(node, 1, "set --memory-used 400", *faults, config=quick())
    node.until_called(POLL, 25)
    node.wait_for(allocatable=1)
    assert [node.calls()[name] for name in functions] == [1] * len(functions)
    if "nvmlDeviceGetEnforcedPowerLimit" not in functions:
        node.until_called("nvmlDeviceGetEnforcedPowerLimit", 1)


def test_a_mean_of_zero_does_not_hide_a_gpu_that_is_busy(node):
    """For up to a second, the polls have the last answer of GPM."""
    def busy():
        metrics = plugin.get("/metrics")[1]
        return re.search(r"^DCGM_FI_DEV_GPU_UTIL\{.*\} 100$", metrics, re.MULTILINE) and metrics

    plugin = serve(node, 1, args=["--dcgm-metrics"], config=quick())
    until_use(plugin, smActivityPercent=0)
    node.sim("set --load 100")
    assert not re.findall(r"^(?:ndp_gpu_load_ratio|DCGM_FI_PROF_GR_ENGINE_ACTIVE)\{.*\} 0$",
                          eventually(busy, "a poll has seen the load"), re.MULTILINE)


def test_samples_are_a_second_apart_and_end_with_the_session(node):
    began = time.monotonic()
    plugin = serve(node, 1, "set --load 40")
    until_use(plugin, smActivityPercent=40)
    node.until_called(POLL, 15)
    assert node.calls()[SAMPLE] <= 1 + time.monotonic() - began
    node.ndp("release")
    calls = node.calls()
    assert (calls[SUPPORT], calls[ALLOC], calls[FREE]) == (1, 2, 2)
    node.sim("reset --gpu 0")
    node.ndp("resume")
    until_use(plugin, smActivityPercent=40)
    assert node.calls()[ALLOC] == 4


@pytest.mark.parametrize("kind", ["mig --gpu 0 --mode on --profiles 7g.80gb", "set --vgpu-license 1"])
def test_gpm_is_left_alone_in_mig_mode_and_on_a_vgpu(node, kind):
    serve(node, 1, kind, args=["--mig-strategy=mixed"])
    node.until_called(POLL, 5)
    assert [name for name in node.calls() if "Gpm" in name] == []
    assert (SAMPLES in node.calls()) == ("vgpu" in kind)


def test_only_regular_polls_take_samples(node):
    plugin = serve(node, 1, config={"health": {"polling": {"interval": "1h"}, "recovery": {"probeInterval": "50ms",
                                                                                         "holdOff": "200ms"}}})
    node.await_events()
    node.xid(0, 61)
    eventually(lambda: node.calls()[POLL] > 2, "the GPU is probed after its fault", pause=0.1)
    assert [name for name in node.calls() if "Gpm" in name or name == SAMPLES] == []
    assert use(plugin)["loadPercent"] == 0 and "idleSince" not in use(plugin)


@pytest.mark.parametrize(("gpm", "most"), [(1, 22), (0, 21)], ids=["with GPM", "without"])
def test_a_poll_at_rest_makes_at_most_one_more_call_than_in_0_14(node, gpm, most):
    """0.14 made 21. At this interval, each poll takes a sample."""
    def calls_between_polls():
        """The last call of a poll comes long before the next poll begins."""
        first = node.calls()
        return first if first == node.calls() and first[POLL] > 3 else None

    plugin = serve(node, 1, f"set --gpm {gpm}", config={"rescanInterval": "1h", "health": {
        "polling": {"interval": "1100ms"}, "degraded": {"nvlink": "ignore"}}})
    before = eventually(calls_between_polls, "it is at rest", pause=0.1)
    node.until_called(POLL, 3)
    after = eventually(calls_between_polls, "it is at rest", pause=0.1)
    polls = after[POLL] - before[POLL]
    each = {name: round((count - before.get(name, 0)) / polls) for name, count in after.items()
            if name not in ("nvmlErrorString", "nvmlEventSetWait_v2")}
    assert sum(each.values()) <= most, each
    assert "idleSince" in use(plugin)


def test_a_replay_gives_each_gpu_its_own_activity(node):
    node.up("dgx-h100", "--gpus", "3")
    node.sim("set --load 80")
    node.sim("set --gpu 1 --sm-activity 65")
    node.sim("set --gpu 2 --gpm 0")
    replay(node, record(node))
    node.start_kubelet()
    plugin = node.start_plugin(config=LASTING)
    for gpu, sm in enumerate([80, 0.65, None]):
        until_use(plugin, gpu, loadPercent=80, smActivityPercent=sm)
    assert unanswered(node) == []


@pytest.mark.parametrize("engine", ["encoder", "decoder"])
def test_a_gpu_that_only_works_on_video_is_not_idle(node, engine):
    plugin = serve(node, 1)
    eventually(lambda: "idleSince" in use(plugin), "it is idle")
    assert "nvmlDeviceGetEncoderUtilization" not in node.calls(), "a GPU without a program is not asked"
    node.sim(f"set --memory-used 400 --{engine}-load 96")
    until_use(plugin, loadPercent=0, idleSince=None)
    node.sim(f"set --{engine}-load 0")
    eventually(lambda: "idleSince" in use(plugin), "it is idle again")


def test_an_idle_share_beside_a_busy_pod_has_its_own_idle_time(node):
    def idle_pods():
        return {each["pod"]: "idleSince" in each for each in plugin.status()["gpus"][0]["podUse"]}

    plugin = serve(node, 1, args=["--pod-metrics"], config=LASTING | time_sliced(4))
    node.wait_for(allocatable=4)
    for pid, (pod, load) in enumerate([("hoard", 0), ("busy", 80)], 101):
        node.allocate(1, pod=pod)
        run_process(node, pid, pod, 0, 4000, load)
    eventually(lambda: idle_pods() == {"hoard": True, "busy": False}, "one is idle")
    until_use(plugin, smActivityPercent=80)
    assert "ndp_pod_gpu_sm_activity_ratio{" not in plugin.get("/metrics")[1]
    run_process(node, 101, "hoard", 0, 4000, 10)
    eventually(lambda: idle_pods() == {"hoard": False, "busy": False}, "both work")


def test_shares_keep_their_load_if_the_samples_of_processes_miss_short_bursts(node):
    def loads():
        gpu = plugin.status()["gpus"][0]
        return gpu["use"]["loadPercent"], [each.get("loadPercent") for each in gpu["podUse"]]

    plugin = serve(node, 1, args=["--pod-metrics"], config=LASTING | time_sliced(4))
    node.wait_for(allocatable=4)
    node.allocate(1, pod="rare")
    run_process(node, 101, "rare", 0, 4000, 0)
    node.sim("set --load 100 --burst-ms 20 --burst-period-ms 1000")
    eventually(lambda: 0 < (now := loads())[0] < 10 and now[1] == [0], "the GPU has worked, and the pod has a load")
    node.sim("set --burst-period-ms 0 --load 50")
    eventually(lambda: loads() == (50, [None]), "a load that no process explains is unknown for the pod")


def test_top_begins_with_the_most_memory_times_idle_time(fleet):
    def share(pod, mib, since):
        return {"pod": f"ml/{pod}", "loadPercent": 0, "memoryUsedMiB": mib, "idleSince": f"2026-12-04T{since}:00Z"}

    shares = [share("small", 100, "02:00"), share("hoard", 70000, "11:00"), {"pod": "ml/busy", "loadPercent": 80}]
    fleet.add_node("n1")
    for each in shares:
        fleet.add_pod(each["pod"], "n1")
    fleet.add_plugin("n1", time="2026-12-04T12:00:00Z", gpus=[{
        "index": 0, "pods": [each["pod"] for each in shares], "offered": {GPU: 4}, "use": {"loadPercent": 80},
        "podUse": shares}])
    assert [(pod["name"], pod.get("idleSeconds")) for pod in json.loads(fleet.run("top", "-o", "json"))["pods"]] == [
        ("hoard", 3600), ("small", 36000), ("busy", None)]


def test_a_recording_without_these_calls_has_the_momentary_load(node):
    driver_root = replay(node, DOCS.parents[1] / "tests/recordings/h200-580.178.04.jsonl")
    node.start_kubelet()
    plugin = node.start_plugin(driver_root=driver_root, config=LASTING)
    eventually(lambda: "idleSince" in use(plugin), "a regular poll has ended")
    assert use(plugin)["loadPercent"] == 0 and "smActivityPercent" not in use(plugin)
    node.wait_for(allocatable=1)
