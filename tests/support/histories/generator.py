"""Generates a random history from a seed."""

from __future__ import annotations

import random

from support.histories.plan import DEFAULTS, FIXED, RELOADED, SHAPES, History, Step

PODS = [["start 1", "start 2", "start 1 idle", "fill", "fill", "pod {shape}", "pod {shape}", "join", "restart"],
        ["end {gpu}", "end oldest", "finish {gpu}", "finish newest", "force {gpu}", "force oldest", "fill", "leave"]]
CHANGES = [["set share", "set share", "set shared"], ["set share"], ["set api"], ["set layout"],
           ["set exclude", "set exclude", "set name"], ["set memory", "join"]]
FAULTS = [["xid {gpu} 48", "xid {gpu} 48", "xid {gpu} 119", "xid {gpu} 61", "xid {gpu} 31", "drain {gpu}"],
          ["xid {gpu} 48", "xid {gpu} 119", "reset {gpu}", "reset {gpu}", "cancel {gpu}", "set autoreset"],
          ["lose {gpu}", "lose {gpu}", "reboot without {gpu}"], ["fence {gpu}", "fence {gpu}", "unfence {gpu}"],
          ["stall {gpu} {long}", "stall {gpu}", "hang {long}", "slow {long}"]]
OUTAGES = [["release {seconds}"], ["driver {seconds}"], ["kubelet {seconds}"], ["kill {seconds}"], ["roll"],
           ["reboot", "reboot", "reboot swapped", "reboot late {long}"],
           ["reboot replaced {gpu}", "reboot renumbered"], ["upgrade {seconds}", "reboot upgraded", "packages {long}"],
           ["wall back {jump}", "wall ahead {jump}"], ["apiserver {long}"]]
PAUSES = [None, None, None, 0, 2, 6, 11]
# How often a setting does not begin with its default.
CHANCES = dict.fromkeys(DEFAULTS, 0.45) | dict.fromkeys(["name", "exclude", "machine", "gpus", "strategy"], 0.15) | {
    "service": 0.3, "layout": 0.3, "share": 0.6, "release": 0}


def generate(seed: int, mixed: bool = False) -> History:
    """Each history uses only a few features of each kind, so that these meet often."""
    rng = random.Random(seed)
    changes, faults = (rng.sample(kind, rng.randint(1, 3)) for kind in (CHANGES, FAULTS))
    settings = {key: rng.choice(values[1:]) for key, values in (FIXED | RELOADED).items()
                if rng.random() < CHANCES[key]}
    if settings.get("kubelet", "1.37") < "1.34" and ("api" in settings or ["set api"] in changes):
        settings["kubelet"] = "1.34"
    outages = rng.sample(OUTAGES, 4) + [["service {seconds}", "reboot"]] * ("service" in settings)
    now = DEFAULTS | settings

    def step(text: str, pauses: list[int | None]) -> Step:
        if (key := text.removeprefix("set ")) in RELOADED:
            values = RELOADED[key][key == "layout":]  # without a layout, GPUs stay as they are
            now[key] = rng.choice([value for value in values if value != now[key]])
            text += f"={now[key]}"
        return Step(text.format(gpu=rng.choice([0, 0, 1, 2]) % int(now["gpus"]), seconds=rng.choice([1, 12, 40]),
                                long=rng.choice([12, 40, 130]), jump=rng.choice([120, 7200]),
                                shape=rng.choice(list(SHAPES))), rng.choice(pauses))

    def change_and_undo() -> list[Step]:
        key = rng.choice([text[4:] for text in rng.choice([*changes, ["set share"]]) if text.startswith("set ")])
        before = "all-disabled" if key == "layout" and now[key] == "no" else now[key]
        change = step(f"set {key}", [None, 11, 40])
        between = rng.choice([[], [], ["restart"], ["restart"], ["restart", rng.choice(rng.choice(outages))]])
        now[key] = before
        return [change, *(step(text, [None, 11]) for text in between), Step(f"set {key}={before}")]

    steps = [step(rng.choice(["start 2", "start 1 idle", "fill", "pod {shape}"]), [None])]
    length = rng.randint(10, 20)
    while len(steps) <= length:
        if rng.random() < (0.4 if len(steps) == 1 else 0.1):  # at first, a pod surely runs with the present settings
            steps += change_and_undo()
        else:
            steps.append(step(rng.choice(rng.choice(rng.choice([PODS, changes, faults, outages, outages]))), PAUSES))
    return with_both_releases(History(settings, steps), rng) if mixed else History(settings, steps)


def with_both_releases(history: History, rng: random.Random) -> History:
    """Adds upgrades and rollbacks in turn."""
    releases, steps = rng.sample(FIXED["release"], 2), list(history.steps)
    for count, at in enumerate(sorted(rng.sample(range(1, len(steps)), rng.randint(2, 3)))):
        steps.insert(at + count, Step(f"roll {releases[(count + 1) % 2]}", rng.choice(PAUSES)))
    return History(history.settings | {"release": releases[0]}, steps)
