"""The plan of one random round: a machine, its configuration and a list of steps.

The seed decides everything, and nothing here touches a node. Steps are data, so a failed round can print them in a form
that can be typed again.
"""

from __future__ import annotations

import json
import random
from typing import Any, NamedTuple

STEPS = (8, 24)
PAUSES_MS = [0, 0, 20, 100, 300, 700]
# After such a pause, the lists, the status, the metrics and the events must come to agree.
SETTLE_MS = 700

# One of each class that docs/reference/health.md knows, and a GSP timeout, which has rules of its own.
XIDS = [63, 31, 154, 61, 79, 119]
# Calls that the plugin cannot do without.
FUNCTIONS = [
    "nvmlInitWithFlags", "nvmlShutdown", "nvmlDeviceGetCount_v2", "nvmlDeviceGetMemoryInfo",
    "nvmlDeviceGetUUID", "nvmlEventSetWait_v2", "nvmlDeviceRegisterEvents",
]  # fmt: skip
# The operator's repairs, in any order.
REPAIRS = ["repair_machine", "repair_kubelet", "leave_one_instance", "restore_config", "resume"]


class Machine(NamedTuple):
    up: list[str]  # commands of ndp-sim
    gpus: int
    config: dict[str, Any]
    resources: list[str]
    layouts: list[str] = []  # of MIG, for GPU 0
    # The layouts that the plugin may be given: for each GPU its sorted profiles, or None if MIG is off.
    divisions: dict[str, list[list[str] | None]] = {}

    @property
    def uses_mps(self) -> bool:
        return "mps" in self.config.get("sharing", {})


def _sharing(replicas: int, how: str = "timeSlicing") -> dict[str, Any]:
    return {how: {"resources": [{"name": "nvidia.com/gpu", "replicas": replicas}]}}


MACHINES = [
    Machine(["up --profile dgx-h100"], 8, {}, ["nvidia.com/gpu"]),
    Machine(["up --profile dgx-h100 --gpus 4"], 4, {"sharing": _sharing(3)}, ["nvidia.com/gpu"]),
    Machine(["up --profile dgx-h100 --gpus 2"], 2, {"sharing": _sharing(3, "mps")}, ["nvidia.com/gpu"]),
    Machine(
        ["up --profile dgx-h100 --gpus 4",
         "mig --gpu 0 --mode on --profiles 1g.10gb*7",
         "mig --gpu 2 --mode on --profiles 3g.40gb*2"],
        4, {"flags": {"migStrategy": "mixed"}},
        ["nvidia.com/gpu", "nvidia.com/mig-1g.10gb", "nvidia.com/mig-3g.40gb"],
        ["1g.10gb*7", "1g.10gb*4", "3g.40gb*2"],
    ),
    Machine(
        ["up --profile a30",
         *(f"mig --gpu {gpu} --mode on --profiles 2g.12gb*2" for gpu in range(4))],
        4, {"flags": {"migStrategy": "single"}}, ["nvidia.com/gpu"],
    ),
]  # fmt: skip

# The plugin divides these GPUs itself. Each change takes 15 s, so only one round in 15 has them.
BALANCED = ["1g.10gb", "1g.10gb", "2g.20gb", "3g.40gb"]
DIVIDED = Machine(
    ["up --profile dgx-h100 --gpus 2"], 2, {"mig": {"layout": "all-balanced"}},
    ["nvidia.com/mig-1g.10gb", "nvidia.com/mig-2g.20gb", "nvidia.com/mig-3g.40gb"],
    divisions={"all-balanced": [BALANCED] * 2, "all-1g.10gb": [["1g.10gb"] * 7] * 2,
               "all-2g.20gb": [["2g.20gb"] * 3] * 2, "all-3g.40gb": [["3g.40gb"] * 2] * 2, "all-disabled": [None] * 2},
)  # fmt: skip
OTHER_LAYOUTS = ["all-1g.10gb", "all-2g.20gb", "all-3g.40gb", "all-disabled"]

# These get their layouts from a file. Most of them change only GPU 0.
THIRDS = ["2g.20gb"] * 3
MIXED_FROM_FILE = Machine(
    ["up --profile dgx-h100 --gpus 3"], 3, {"mig": {"layout": "first"}}, DIVIDED.resources,
    divisions={"first": [BALANCED] * 3, "small": [["1g.10gb"] * 7, BALANCED, BALANCED],
               "thirds": [THIRDS, BALANCED, BALANCED], "whole": [None, BALANCED, BALANCED]},
)  # fmt: skip
SINGLE_FROM_FILE = Machine(
    ["up --profile dgx-h100 --gpus 3"], 3, {"mig": {"layout": "first"}, "flags": {"migStrategy": "single"}},
    ["nvidia.com/gpu"],
    divisions={"first": [THIRDS] * 3, "one": [THIRDS[:1], THIRDS, THIRDS], "two": [THIRDS[:2], THIRDS, THIRDS],
               "halves": [["3g.40gb"] * 2] * 3},
)  # fmt: skip
# For contained rounds, in turn. MPS is not among them, because one server has all GPUs of its resource.
CONTAINED = [SINGLE_FROM_FILE, MACHINES[1], MIXED_FROM_FILE, MACHINES[4], SINGLE_FROM_FILE, MACHINES[0], MACHINES[3]]

# A fault that lasts overlaps with more of the steps after it.
LASTING_FAULTS = {"health": {"recovery": {"holdOff": "1h"}}}
LIST_STRATEGIES = [
    ["envvar"], ["volume-mounts"], ["cdi-cri"], ["envvar", "cdi-annotations", "cdi-cri"],
]  # fmt: skip


class Step(NamedTuple):
    number: int  # stays the same when others are left out
    after_ms: int
    action: str  # a method of random_round.Round
    what: Any

    def __str__(self) -> str:
        what = self.what if isinstance(self.what, str) else json.dumps(self.what)
        return f"{self.number:2}  +{self.after_ms} ms  {self.action} {what}"


class Plan(NamedTuple):
    seed: int
    machine: Machine
    kubelet: str
    config: dict[str, Any]
    first_config: dict[str, Any]  # changes to it, in force until a step or a repair ends them
    steps: list[Step]
    repairs: list[str]  # methods of random_round.Round
    contained: bool = False  # no fault is of the whole node, so the other GPUs must not notice anything
    claims: bool = False  # the node has all that DRA needs


def merged(base: dict[str, Any], changes: dict[str, Any]) -> dict[str, Any]:
    """`base` with `changes` on top of it, map by map."""
    result = dict(base)
    for key, value in changes.items():
        both = isinstance(value, dict) and isinstance(result.get(key), dict)
        result[key] = merged(result[key], value) if both else value
    return result


def make_plan(seed: int) -> Plan:
    plan = _contained_plan(seed) if seed % 5 in (2, 4) else _wild_plan(seed)
    return plan if "sharing" in plan.config else _with_claims(random.Random(f"claims {seed}"), plan)


def _with_claims(rng: random.Random, plan: Plan) -> Plan:
    """Of the rounds without `sharing`, half use DRA. Most of those change the API, which takes 10 s."""
    if rng.random() < 0.5:
        return plan
    new, old = "dra", "device-plugin"
    first, *later = rng.choice([[new], [new], [new, old], [old, new], [new, old, new], [old, new, old]])
    how = rng.choice(["label", "setting"])
    blocks = [[(0, "late_claims", "")]]
    for api in later:
        blocks.append([(0, "fill", "the node"), (0, "end_pods", {"all but one in": 2}), (0, "api", {how: api})])
        if rng.random() < 0.7:  # otherwise the next steps hit the change
            blocks[-1] += [(0, "until_api", ""), (0, "late_claims", ""), (0, "fill", "the node")]
    steps = list(plan.steps)
    places = sorted((rng.randint(1, len(steps)) for _ in blocks), reverse=True)
    for at, block in zip(places, reversed(blocks), strict=True):
        steps[at:at] = [Step(len(steps) + i, *step) for i, step in enumerate(block)]
    return plan._replace(config=merged(plan.config, {"api": first}), steps=steps, claims=True)


def _wild_plan(seed: int) -> Plan:
    """Trouble for any GPU, for the driver and for the kubelet."""
    rng = random.Random(seed)
    machine = DIVIDED if seed % 15 == 0 else rng.choice(MACHINES)
    flags = {
        "failOnInitError": False,
        "plugin": {
            "deviceListStrategy": rng.choice(LIST_STRATEGIES),
            "deviceIDStrategy": "uuid" if machine is DIVIDED else rng.choice(["uuid", "index"]),
        },
    }
    # A device leaves the list only after the kubelet has had it as Unhealthy for ten seconds. That is slow, so only
    # some rounds remove devices.
    slow = rng.random() < 0.15 and machine is not DIVIDED
    # Most faults hit the same GPU, so that they overlap.
    favourite = rng.randrange(machine.gpus)
    steps = [_step(rng, number, machine, favourite, slow) for number in range(rng.randint(*STEPS))]
    if slow and not machine.uses_mps:
        steps = _with_renaming(steps, rng.randrange(len(steps) // 2))
    steps = _with_reset(random.Random(f"reset {seed}"), steps, machine, favourite)
    steps = _with_service_and_reboot(random.Random(f"service {seed}"), steps)
    if machine is DIVIDED:
        steps = _with_new_layout(rng, steps)
    return Plan(
        seed, machine, rng.choice(["1.34", "1.37"]), merged(machine.config, {"flags": flags}),
        rng.choice([{}, LASTING_FAULTS]), steps, rng.sample(REPAIRS, len(REPAIRS)),
    )  # fmt: skip


def _contained_plan(seed: int) -> Plan:
    """Trouble for GPUs 0 and 1, while instances, the service, the kubelet and the whole node restart."""
    rng = random.Random(seed)
    machine = CONTAINED[seed * 2 // 5 % len(CONTAINED)]
    plugin = {"deviceListStrategy": rng.choice(LIST_STRATEGIES)}
    steps = [_contained_step(rng, machine) for _ in range(rng.randint(*STEPS))]
    # Each of these takes 15 s. A reset would destroy MIG devices that no layout restores.
    change = rng.choice(["reset", "layout", "layout"] if machine.divisions else ["reset", ""])
    if change == "layout":
        other = rng.choice(list(machine.divisions)[1:])
        steps[:0] = [(0, "fill", "the node"), (0, "end_pods", {"all but one in": 4}), (0, "layout", other)]
        if other != "whole":  # a new mode waits for all pods
            steps.insert(3, (0, "until_dividing", "begun"))
    elif change == "reset" and (machine.divisions or "flags" not in machine.config):
        ask = rng.choice([("ndp", {"command": "reset", "gpu": "0"}),
                          ("config", {"health": {"recovery": {"autoReset": True}}})])  # fmt: skip
        phase = rng.choice(["ResetWaits", "Maintenance", "-pm 0", "--gpu-reset"])
        steps.insert(rng.randint(1, 4), (0, "let_reset_go_on", ""))
        steps[:0] = [(0, "fill", "the node"), (SETTLE_MS, "sim", "fault --gpu 0 --xid 48"), (100, *ask),
                     (300, "end_pods", {"gpu": 0}), (0, "until_reset", phase)]  # fmt: skip
    if rng.random() < 0.4:
        steps.insert(0, (0, "service", "start"))
    return Plan(
        seed, machine, rng.choice(["1.34", "1.37"]),
        merged(machine.config, {"flags": {"failOnInitError": False, "plugin": plugin}}),
        rng.choice([{}, LASTING_FAULTS]), [Step(number, *step) for number, step in enumerate(steps)],
        rng.sample(REPAIRS, len(REPAIRS)), contained=True,
    )  # fmt: skip


def _contained_step(rng: random.Random, machine: Machine) -> tuple[int, str, Any]:
    gpu = rng.choice([0, 1, 1])
    one = rng.choice(["oldest", "newest"])
    pod = {"command": "allocate", "resource": rng.choice(machine.resources), "pod": f"pod{rng.randrange(4)}"}
    choices = [
        (5, "sim", f"fault --gpu {gpu} --xid {rng.choice(XIDS)}"),
        (3, "sim", f"gpu --gpu {gpu} --state {rng.choice(['lost', 'reset-required'])}"),
        (2, "sim", f"set --gpu {gpu} --remap-failure 1"),
        (1, "sim", f"gpu --gpu {gpu} --remove"),
        (2, "sim", "clear"),
        (3, "ndp", {"command": "fence", "gpu": str(gpu), "reason": "random"}),
        (1, "ndp", {"command": "unfence", "gpu": str(gpu)}),
        (2, "ndp", {"command": "release"}),
        (3, "ndp", {"command": "resume"}),
        (2, "signal", f"HUP {one}"),
        (2, "signal", f"{rng.choice(['KILL', 'TERM'])} {one}"),
        (4, "start", "an instance"),
        (2, "service", "start"),
        (2, "service", rng.choice(["KILL", "TERM"])),
        (3, "reboot", "the node"),
        (2, "kubelet", {"command": "restart", "down_ms": rng.choice([0, 300])}),
        (4, "kubelet", pod | {"init": rng.random() < 0.3}),
        (2, "end_pods", {"all but one in": 2}),
    ]
    if machine.divisions:
        choices += [(2, "spoil_layout", rng.choice(["its name", "its file", "no file"]))]
    _, action, what = rng.choices(choices, [weight for weight, *_ in choices])[0]
    return rng.choice(PAUSES_MS), action, what


def _with_service_and_reboot(rng: random.Random, steps: list[Step]) -> list[Step]:
    more = [("service", "start"), ("service", rng.choice(["start", "KILL", "TERM"]))] if rng.random() < 0.3 else []
    if rng.random() < 0.3:
        more.insert(rng.randint(0, len(more)), ("reboot", "the node"))
    steps = list(steps)
    places = sorted(rng.randrange(len(steps)) for _ in more)
    for inserted, (at, step) in enumerate(zip(places, more, strict=True)):
        steps.insert(at + inserted, Step(len(steps), rng.choice(PAUSES_MS), *step))
    return steps


def _with_reset(rng: random.Random, steps: list[Step], machine: Machine, gpu: int) -> list[Step]:
    """The later steps hit a reset while it waits, closes the driver or runs. It takes 15 s, so few rounds have one."""
    if "flags" in machine.config or rng.random() > 0.25:  # it would destroy MIG devices
        return steps
    ask = rng.choice([("ndp", {"command": "reset", "gpu": str(gpu)}),
                      ("config", {"health": {"recovery": {"autoReset": True}}})])  # fmt: skip
    phase = rng.choice(["ResetWaits", "Maintenance", "-pm 0", "--gpu-reset"])
    more = [(SETTLE_MS, "sim", f"fault --gpu {gpu} --xid 48"), (100, *ask), (300, "until_reset", phase)]
    at = rng.randrange(4)
    return [*steps[:at], *(Step(len(steps) + i, *step) for i, step in enumerate(more)), *steps[at:]]


def _with_new_layout(rng: random.Random, steps: list[Step]) -> list[Step]:
    """Pods hold some instances. The later steps hit the change while it closes the driver, or when it is half done."""
    pods = [(0, "kubelet", {"command": "allocate", "resource": name, "pod": f"pod{rng.randrange(4)}"})
            for name in rng.sample(DIVIDED.resources, 2)]
    more = [(0, "until_divided", ""), pods[0], (0, "config", {"mig": {"layout": rng.choice(OTHER_LAYOUTS)}}), pods[1],
            (0, "until_dividing", rng.choice(["begun", "half done"]))]
    return [*(Step(len(steps) + i, *step) for i, step in enumerate(more)), *steps]


def _with_renaming(steps: list[Step], at: int) -> list[Step]:
    """Renames GPUs that pods hold. The kubelet's API leaves out init containers; the plugin asks it every 5 seconds."""
    pod = {"command": "allocate", "resource": "nvidia.com/gpu", "pod": "with-init"}
    renamed = merged(_sharing(2), {"timeSlicing": {"renameByDefault": True}})
    more = [(SETTLE_MS, "kubelet", pod | {"init": True}), (0, "kubelet", pod), (0, "fill", "the node"),
            (0, "config", {"sharing": renamed}), (SETTLE_MS, "watch", 11), (0, "fill", "the node")]  # fmt: skip
    return [*steps[:at], *(Step(len(steps) + i, *step) for i, step in enumerate(more)), *steps[at:]]


def _step(rng: random.Random, number: int, machine: Machine, favourite: int, slow: bool) -> Step:
    gpu = rng.choice([favourite, favourite, rng.randrange(machine.gpus)])
    resource = rng.choice(machine.resources)
    function = f"function --function {rng.choice(FUNCTIONS)}"
    order = ",".join(map(str, rng.sample(range(machine.gpus), machine.gpus)))
    upgrade = f"driver upgrade --version 575.57.{rng.choice(['08', '09'])}"
    one = rng.choice(["oldest", "newest"])
    choices = [
        # Faults, and their end.
        (8, "sim", f"fault --gpu {gpu} --xid {rng.choice(XIDS)}"),
        (4, "sim", f"gpu --gpu {gpu} --state {rng.choice(['lost', 'reset-required', 'hung'])}"),
        (2, "sim", f"set --gpu {gpu} --recovery-action {rng.choice([0, 1, 2])}"),
        (1, "sim", f"set --gpu {gpu} --remap-failure 1"),
        (1, "sim", f"set --gpu {gpu} --temperature 99"),
        (2, "sim", f"set --gpu {gpu} --compute-mode prohibited"),
        (3, "sim", f"{function} --hang"),
        (2, "sim", f"{function} --error {rng.choice(['unknown', 'gpu-is-lost', 'uninitialized'])}"),
        (1, "sim", f"function --function nvmlInitWithFlags --error unknown --for {rng.choice(['300ms', '2s'])}"),
        (5, "sim", "clear"),
        # GPUs and drivers that come and go.
        (3, "sim", f"gpu --gpu {gpu} --remove"),
        (2, "sim", f"gpu --gpu {gpu} --add"),
        (2, "sim", "driver gone"),
        (3, "sim", "driver back"),
        (1, "sim", upgrade),
        (2, "sim", f"gpu --order {order}; {upgrade}"),
        # Actions of operators and Kubernetes.
        (6, "ndp", {"command": "release"}),
        (1, "ndp", {"command": "release", "for": "500ms"}),
        (5, "ndp", {"command": "resume"}),
        (2, "ndp", {"command": "clear", "gpu": rng.choice(["all", str(gpu)])}),
        (2, "ndp", {"command": "fence", "gpu": str(gpu), "reason": "random"}),
        (1, "ndp", {"command": "fence", "gpu": str(gpu), "reason": "random", "for": "500ms"}),
        (1, "ndp", {"command": "unfence", "gpu": str(gpu)}),
        (6, "signal", f"HUP {one}"),
        (3, "signal", f"KILL {one}"),
        (2, "signal", f"TERM {one}"),
        (6, "start", "an instance"),
        (2, "config", {}),
        (2, "config", {"health": {"polling": {"interval": "200ms"}}}),
        (1, "config", {"health": {"polling": {"enabled": False}}}),
        (1, "config", {"health": {"recovery": {"enabled": False}}}),
        (1, "config", LASTING_FAULTS),
        (1, "config", {"flags": {"plugin": {"deviceListStrategy": rng.choice(LIST_STRATEGIES)}}}),
        (1, "config", {"flags": {"migStrategy": "nonsense"}}),
        # The kubelet and its pods.
        (3, "kubelet", {"command": "restart", "down_ms": rng.choice([0, 300])}),
        (1, "kubelet", {"command": "restart", "leave_socket": True}),
        (1, "kubelet", {"command": "drop-stream", "resource": resource}),
        (1, "kubelet", {"command": "refuse", "count": 2}),
        (1, "kubelet", {"command": "delay", "ms": 500}),
        (6, "kubelet", {"command": "allocate", "resource": resource, "count": rng.choice([1, 2, 4]),
                        "pod": f"pod{rng.randrange(4)}"}),
        (3, "kubelet", {"command": "allocate", "resource": resource, "init": True, "pod": f"pod{rng.randrange(4)}"}),
        (2, "kubelet", {"command": "release", "pod": f"pod{rng.randrange(4)}"}),
    ]  # fmt: skip
    if slow:
        choices += [
            (3, "config", {"devices": {"exclude": [{"index": gpu}]}}),
            (3, "config", {"sharing": _sharing(rng.choice([1, 2]))}),
            *((3, "sim", f"mig --gpu 0 --profiles {layout}") for layout in machine.layouts),
        ]
    if machine.uses_mps:
        choices += [
            (8, "mps", "client"),
            (3, "mps", "clients leave"),
            (6, "mps", "fault"),
            (6, "mps", "crash"),
            (4, "mps", "hang"),
            (5, "mps", "kill"),
            (4, "mps", "end"),
            (8, "mps", "start"),
            (2, "mps", rng.choice(["broken", "one-user", "no-limits"])),
        ]
    _, action, what = rng.choices(choices, [weight for weight, *_ in choices])[0]
    return Step(number, rng.choice(PAUSES_MS), action, what)
