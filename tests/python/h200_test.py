"""What a real H200 has answered to calls that its recording lacks."""

import pytest

SAMPLE_US = 200_000

POWER = """
def limits():
    return [each(gpu(0)) // 1000 for each in (pynvml.nvmlDeviceGetEnforcedPowerLimit,
            pynvml.nvmlDeviceGetPowerManagementLimit, pynvml.nvmlDeviceGetPowerManagementDefaultLimit)]
"""


def test_only_the_enforced_power_limit_shows_that_of_a_bmc(up):
    assert up("h200").client(POWER + """
result = [limits()]
for command in "set --bmc-power-limit 500", "set --power-limit 300", "set --power-limit 600", "clear":
    sim(command)
    result.append(limits())
""") == [[700, 700, 700], [500, 700, 700], [300, 300, 700], [500, 600, 700], [600, 600, 700]]


@pytest.mark.parametrize(("options", "answers"), [
    ("--confidential off", [0, 0, 0]),
    ("--confidential on", [1, 0, 0]),
    ("--confidential on --confidential-ready 1", [1, 0, 1]),
    ("--confidential protected-pcie", [0, 1, 0]),
])
def test_the_confidential_mode_and_the_ready_state(up, options, answers):
    machine = up("h200")
    machine.run(f"set {options}")
    assert machine.client("""
        settings = pynvml.c_nvmlSystemConfComputeSettings_v1_t()
        pynvml.nvmlSystemGetConfComputeSettings(pynvml.byref(settings))
        result = [settings.ccFeature, settings.multiGpuMode, pynvml.nvmlSystemGetConfComputeGpusReadyState()]
    """) == answers


def test_an_idle_gpu_has_a_low_clock(up):
    assert up("h200").client("""
        result = []
        for load in 0, 100:
            sim("set", "--load", load)
            result += [pynvml.nvmlDeviceGetClockInfo(gpu(0), 1), pynvml.nvmlDeviceGetCurrentClocksEventReasons(gpu(0))]
    """) == [345, 1, 1980, 0]


def test_a_new_load_shows_with_the_next_sample(up, tmp_path):
    machine = up("h200")
    machine.run("set --load 87")
    machine.client("while pynvml.nvmlDeviceGetUtilizationRates(gpu(0)).gpu != 87: pass\nresult = None")

    # This machine takes no further sample while the test runs.
    profile = (machine.profiles / "h200.yaml").read_text().replace(str(SAMPLE_US), str(2**62))
    (tmp_path / "slow.yaml").write_text(profile)
    machine.run("up", "--profile", tmp_path / "slow.yaml")
    machine.run("set --load 87")
    assert machine.client("result = pynvml.nvmlDeviceGetUtilizationRates(gpu(0)).gpu") == 0


def test_a_process_has_its_mean_load_and_the_time_of_the_last_sample_that_met_it(up):
    machine = up("h200")
    for pid, load in (100, 100), (101, 10), (102, 0):
        machine.run(f"process --gpu 0 --pid {pid} --load {load}")
    answers = machine.client("""
        result = []
        while not result or len(result[-1]) == 2 and result[-1][0][2] == result[-1][1][2]:
            result.append([[each.pid, each.smUtil, each.timeStamp]
                           for each in pynvml.nvmlDeviceGetProcessUtilization(gpu(0), 0)])
    """)
    busy, seldom = answers[-1]
    assert (busy[:2], seldom[:2]) == ([100, 100], [101, 10])
    assert busy[2] % SAMPLE_US == seldom[2] % SAMPLE_US == 0 and seldom[2] < busy[2]


def test_an_xid_of_an_application_has_no_instance(up):
    assert up("h200").client("""
        events = pynvml.nvmlEventSetCreate()
        pynvml.nvmlDeviceRegisterEvents(gpu(0), pynvml.nvmlDeviceGetSupportedEventTypes(gpu(0)), events)
        sim("fault --gpu 0 --xid 31")
        event = pynvml.nvmlEventSetWait_v2(events, 30000)
        result = [event.eventData, event.gpuInstanceId, event.computeInstanceId]
    """) == [31, 0xFFFFFFFF, 0xFFFFFFFF]


def test_a_session_keeps_the_node_of_nvidia_uvm_open(up):
    machine = up("h200")
    (machine.dir / "root/dev/nvidia-uvm").touch()  # only root's simulator has made the node
    assert machine.client("""
        result = [os.path.realpath(f"/proc/self/fd/{fd}") for fd in os.listdir("/proc/self/fd")]
    """).count(str(machine.dir.resolve() / "root/dev/nvidia-uvm")) == 1


def test_a_call_takes_the_time_that_the_profile_gives(up, tmp_path):
    machine = up("h200")
    profile = (machine.profiles / "h200.yaml").read_text().replace("GetBrand: 400", "GetBrand: 4000000000")
    (tmp_path / "slow.yaml").write_text(profile)
    machine.run("up", "--profile", tmp_path / "slow.yaml")
    assert machine.client("""
        import threading
        call = threading.Thread(target=pynvml.nvmlDeviceGetBrand, args=[gpu(0)], daemon=True)
        call.start()
        call.join(0.2)
        result = call.is_alive()
    """)
