"""The simulator's libnvidia-ml answers as the real library does.

These questions are about what the library itself does: what it keeps, and when it asks the kernel.
"""

import pytest

from support.realdriver import BRANCHES
from support.realnvml import kernel
from support.realnvml.client import Client
from support.realnvml.machine import LIBRARIES, WORK, uuid
from support.sim.node import Node, open_files

THING = "an object"
# A call that should hang has not returned after this long. On a slow machine that can only hide a difference.
PATIENCE_S = 1


class Real:
    env = {}

    def __init__(self, machine):
        self.machine, self.gpu, self.uuid = machine, machine.gpus[1], uuid

    def set_state(self, state):
        self.gpu.heal()
        if state == "times-out":
            self.gpu.stop_firmware(0.01, logged=False)
        elif state == "lost":
            self.gpu.failure = kernel.LOST
        self.gpu.hangs = self.gpu.all_commands = state == "hung"

    def set_start_ms(self, ms):
        self.gpu.start_delay_ms = ms

    def set_fabric(self, state):
        self.gpu.fabric_in_progress = state == "in-progress"

    def xid(self):
        self.machine.xid(1, 48)

    def set_mig(self, *profiles):
        if self.gpu.profiles():
            self.machine.smi("mig -i 1 -dci")
            self.machine.smi("mig -i 1 -dgi")
        self.machine.smi("-i 1 -mig 1")
        if profiles:
            self.machine.partition(1, ",".join(profiles))


class Simulated:
    def __init__(self, version):
        self.node = Node(WORK / "simulated")
        self.node.up("dgx-h100", "--gpus", "3")
        self.node.sim("driver upgrade", "--version", version)
        self.node.sim("set --recovery-action -1 --timeout-ms 10")
        self.env, self.uuid = {"LD_LIBRARY_PATH": f"{self.node.root}{LIBRARIES}"}, self.node.uuid

    def set_state(self, state):
        self.node.sim(f"gpu --gpu 1 --state {state}")

    def set_start_ms(self, ms):
        self.node.sim(f"set --gpu 1 --persistence {int(not ms)} --init-ms {ms}")

    def set_fabric(self, state):
        self.node.sim(f"set --gpu 1 --fabric {state}")

    def xid(self):
        self.node.xid(1, 48)

    def set_mig(self, *profiles):
        self.node.sim("mig --gpu 1 --mode on")
        self.node.sim("mig --gpu 1", "--profiles", ",".join(profiles))


def known_values(state):
    def question(machine, client):
        client.ask("nvmlInit(); own = gpu(1); name = nvmlDeviceGetName(own); id = nvmlDeviceGetUUID(own); None")
        machine.set_state(state)
        return [client.ask(each) for each in ["gpu(1)", "nvmlDeviceGetName(own) == name",
                                              "nvmlDeviceGetUUID(own) == id"]]

    return question


def after_a_loss(machine, client):
    client.ask("nvmlInit(); [nvmlDeviceGetUUID(gpu(i)) for i in range(3)]")
    machine.set_state("lost")
    return [client.ask("nvmlDeviceGetMemoryInfo(gpu(1))"),
            client.ask(f"nvmlDeviceGetIndex(nvmlDeviceGetHandleByUUID('{machine.uuid(2)}'))")]


def first_error(call, state="lost"):
    """While the GPU fails, when it works again, and in a new session."""

    def question(machine, client):
        start = "nvmlInit(); own = gpu(1); None" if "own" in call else "nvmlInit()"
        ask = f"{call}; 'works'"
        client.ask(start)
        machine.set_state(state)
        answers = [client.ask(ask)]
        machine.set_state("ok")
        answers.append(client.ask(ask))
        client.ask(f"nvmlShutdown(); {start}")
        return [*answers, client.ask(ask)]

    return question


def xid_of_a_hanging_gpu(machine, client):
    client.ask("nvmlInit(); events = nvmlEventSetCreate(); nvmlDeviceRegisterEvents(gpu(1), 8, events)")
    machine.set_state("hung")
    machine.xid()
    client.begin("nvmlEventSetWait_v2(events, 100).eventData")
    hangs = not client.answers_within(PATIENCE_S)
    machine.set_state("ok")
    return [hangs, client.answer()]


def init_starts_gpus(machine, client):
    machine.set_start_ms(3000 * PATIENCE_S)
    client.ask("None")
    client.begin("nvmlInit()")
    waits = not client.answers_within(PATIENCE_S)
    client.answer()
    machine.set_start_ms(0)
    return waits


def holds_uvm(machine, client):
    client.ask("nvmlInit()")
    return any(path.endswith("/nvidia-uvm") for path in open_files(client))


def unknown_field(machine, client):
    return client.ask("nvmlInit(); nvmlDeviceGetFieldValues(gpu(1), [230])[0].nvmlReturn")


def fabric_states(machine, client):
    client.ask("import ctypes; nvmlInit(); info = c_nvmlGpuFabricInfo_t(); None")
    states = []
    for state in "in-progress", "completed", "in-progress":
        machine.set_fabric(state)
        states.append(client.ask("nvmlDeviceGetGpuFabricInfo(gpu(1), ctypes.byref(info)); info.state"))
    machine.set_fabric("completed")
    return states


def instances_of_another_client(machine, client):
    """A lookup before and after it makes one, and a kept handle after it has destroyed that."""
    lookup = "mig = nvmlDeviceGetMigDeviceHandleByIndex(gpu(1), 0); id = nvmlDeviceGetUUID(mig); mig"
    machine.set_mig()
    answers = [client.ask(f"nvmlInit(); {lookup}")]
    machine.set_mig("3g.40gb")
    answers.append(client.ask(lookup))
    machine.set_mig()
    return answers + [client.ask(each) for each in ["nvmlDeviceGetUUID(mig) == id", "nvmlDeviceGetAttributes(mig)",
                                                    "nvmlDeviceGetMemoryInfo(mig)"]]


def questions(branch):
    kept, forgotten = ["GpuIsLost", "GpuIsLost", "works"], ["GpuIsLost", "works", "works"]
    return {
        "known values of a lost GPU": (known_values("lost"), [THING, True, True]),
        "known values of a hanging GPU": (known_values("hung"), [THING, True, True]),
        "its memory, and another GPU's UUID": (after_a_loss, ["GpuIsLost", 2]),
        "first error of a handle": (first_error("gpu(1)"), kept),
        "first error of a UUID": (first_error("nvmlDeviceGetUUID(own)"), kept),
        "first error of a name": (first_error("nvmlDeviceGetName(own)"), kept),
        "first error of PCI data": (first_error("nvmlDeviceGetPciInfo(own)"), kept),
        "first error of a temperature": (first_error("nvmlDeviceGetTemperature(own, 0)"), kept),
        "first error of memory": (first_error("nvmlDeviceGetMemoryInfo(own)"), forgotten),
        "a timeout": (first_error("nvmlDeviceGetRemappedRows(own)", "times-out"), ["Unknown", "works", "works"]),
        "the XID of a hanging GPU": (xid_of_a_hanging_gpu, [True, 48]),
        "nvmlInit starts the GPUs": (init_starts_gpus, True),
        "a session holds nvidia-uvm": (holds_uvm, True),
        "an unknown field is an invalid argument": (unknown_field, 2),
        "535 keeps a completed fabric state": (fabric_states, [2, 3, 3 if branch == "535" else 2]),
        "MIG changes of another client": (instances_of_another_client,
                                          ["NotFound", THING, True, "NoPermission", "NoPermission"]),
    }


def answers(machine, branch):
    found = {}
    for title, (question, _) in questions(branch).items():
        client = Client(machine.env)
        found[title] = question(machine, client)
        client.end()
        machine.set_state("ok")
    return found


@pytest.mark.long
@pytest.mark.parametrize("branch", BRANCHES)
def test_both_libraries_give_the_same_answers(machine, branch):
    real = answers(Real(machine.boot(branch, gpus=3)), branch)
    assert real == {title: wanted for title, (_, wanted) in questions(branch).items()}
    assert answers(Simulated(machine.version), branch) == real
