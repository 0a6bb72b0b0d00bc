"""The stand-in gives the real NVML what a real H200 answered in a virtual machine."""

import pytest

from support.realdriver import BRANCHES
from support.realnvml.apis import APIS
from support.realnvml.client import Client
from support.realnvml.machine import uuid
from support.sim.node import eventually

START = "import ctypes; nvmlInit(); own = gpu(0); None"
NO_INSTANCE = 0xFFFFFFFF
FABRIC = "info = c_nvmlGpuFabricInfo_t(); nvmlDeviceGetGpuFabricInfo(own, ctypes.byref(info)); info.state"
POWER = ("[nvmlDeviceGetEnforcedPowerLimit(own), nvmlDeviceGetPowerManagementLimit(own),"
         " nvmlDeviceGetPowerManagementDefaultLimit(own)]")
CONFIDENTIAL = "[nvmlSystemGetConfComputeState().ccFeature, nvmlSystemGetConfComputeGpusReadyState()]"
# The answers of the H200, and those of the stand-in without a virtual machine.
OF_A_GUEST = {
    "nvmlDeviceGetVirtualizationMode(own)": (1, 0),
    "nvmlDeviceGetNvLinkState(own, 0)": ("NotSupported", 1),
    "nvmlDeviceGetNvLinkState(own, 17)": ("NotSupported", 1),
    FABRIC: (0, 3),
}
OF_THE_GPU = {
    "nvmlDeviceGetTemperatureThreshold(own, NVML_TEMPERATURE_THRESHOLD_SHUTDOWN)": 95,
    # Later libraries add the higher bits.
    "nvmlDeviceGetSupportedEventTypes(own)": 0xFF9F & 0x1FF,
    "nvmlDeviceGetPowerUsage(own)": 81_865,
    POWER: [700_000] * 3,
    "nvmlDeviceGetPowerManagementLimitConstraints(own)": [200_000, 700_000],
    CONFIDENTIAL: [0, 0],
    "[nvmlDeviceGetCurrPcieLinkGeneration(own), nvmlDeviceGetGpuMaxPcieLinkGeneration(own)]": [5, 5],
    "nvmlDeviceGetMaxPcieLinkGeneration(own)": 5,
    "[nvmlDeviceGetCurrPcieLinkWidth(own), nvmlDeviceGetMaxPcieLinkWidth(own)]": [16, 16],
}


def session():
    client = Client()
    assert client.ask(START) is None
    return client


@pytest.mark.parametrize("guest", [True, False], ids=["guest", "host"])
@pytest.mark.parametrize("branch", BRANCHES)
def test_the_library_answers_as_on_the_h200(machine, branch, guest):
    machine.boot(branch, gpus=1, guest=guest)
    client = session()
    wanted = OF_THE_GPU | {question: answers[not guest] for question, answers in OF_A_GUEST.items()}
    assert {question: client.ask(question) for question in wanted} == wanted

    # The first version counts the driver's own memory as used.
    old_used, used, reserved = client.ask("new = nvmlDeviceGetMemoryInfo(own, nvmlMemory_v2); "
                                          "[nvmlDeviceGetMemoryInfo(own).used, new.used, new.reserved]")
    assert old_used == reserved > 0 and used == 0

    client.ask("events = nvmlEventSetCreate(); nvmlDeviceRegisterEvents(own, nvmlEventTypeXidCriticalError, events)")
    machine.xid(0, 31)
    assert client.ask("event = nvmlEventSetWait_v2(events, 30000); "
                      "[event.eventData, event.gpuInstanceId, event.computeInstanceId]") == [31, *[NO_INSTANCE] * 2]


@pytest.mark.parametrize("branch", BRANCHES)
def test_the_enforced_power_limit_and_the_ready_state_change_during_a_session(machine, branch):
    machine.boot(branch, gpus=1).kernel.confidential = True
    client = session()
    assert [client.ask(POWER), client.ask(CONFIDENTIAL)] == [[700_000] * 3, [1, 0]]
    machine.gpus[0].enforced_watts, machine.kernel.confidential_ready = 250, True
    eventually(lambda: client.ask(POWER) == [250_000, 700_000, 700_000], "only the enforced limit is lower")
    assert client.ask(CONFIDENTIAL) == [1, 1]


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("branch", BRANCHES)
def test_a_guest_has_no_condition_also_after_the_error_of_an_application(machine, branch, api):
    served = APIS[api](machine.boot(branch, gpus=2, guest=True)).start(
        config={"health": {"polling": {"interval": "200ms"}}})
    served.until_offered(2)
    machine.xid(1, 31)
    eventually(lambda: served.plugin.metric("ndp_xid_events_total", gpu=uuid(1), xid="31"), "the XID is counted")
    machine.until_polled(1, 3)
    assert not served.plugin.conditions()
    assert len(served.start_pod("both", 2)) == 2
