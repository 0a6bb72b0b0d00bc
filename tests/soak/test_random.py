"""Random trouble, then everything is put right: the node must be as good as new.

A round is one seed: faults, hangs, driver changes, kubelet restarts, killed plugins, reloads, releases, resets, MIG
layouts, a second instance, the service, reboots and pods, on a simulated node of its own. In two rounds of five,
trouble hits only some GPUs, so that the others can be seen to stay offered. Some rounds serve claims through DRA,
and some of those change the API.

In tests/support/soak, invariants.py has what must hold all the way. checks.py compares the status, the metrics and
the events with what the kubelet has. Afterwards the node must offer exactly what a fresh plugin offers, notice a new
fault by its event, and recover from it.

NDP_SOAK_RANDOM is the number of rounds (30), NDP_SOAK_SEED the first seed (1). A round that fails
prints the command that runs it again. With NDP_SOAK_SHORTEN=1 it first leaves out steps for as long
as it still fails, which takes minutes.
"""

import concurrent.futures
import os
import pathlib
import shutil
import tempfile

import pytest

from support.soak.plan import Plan, make_plan
from support.soak.round import Round

FIRST = int(os.environ.get("NDP_SOAK_SEED", "1"))
ROUNDS = int(os.environ.get("NDP_SOAK_RANDOM", "30"))
ONLY = os.environ.get("NDP_SOAK_STEPS")  # numbers of steps, with commas between them
LOGS = pathlib.Path(__file__).parents[2] / "build/soak"


def failure_of(plan: Plan) -> str:
    """The failure after these steps; empty if there is none."""
    folder = pathlib.Path(tempfile.mkdtemp(prefix="ndp-"))  # unix socket paths are short
    played = Round(folder, plan)
    try:
        played.play()
    except (Exception, pytest.fail.Exception) as error:
        logs = LOGS / f"seed-{plan.seed}"
        shutil.rmtree(logs, ignore_errors=True)
        logs.mkdir(parents=True)
        for file in (*folder.glob("*.log"), *folder.glob("*.yaml")):
            shutil.copy(file, logs)
        steps = "\n".join(f"  {line}" for line in played.told)
        return f"{error}\n\nSteps:\n{steps}\nLogs: {logs}"
    finally:
        played.close()
        shutil.rmtree(folder, ignore_errors=True)
    return ""


def shortened(plan: Plan, failure: str) -> tuple[Plan, str]:
    """Leaves out halves of the steps, then smaller parts."""
    part = len(plan.steps) // 2
    while part > 0:
        shorter = [plan._replace(steps=plan.steps[:at] + plan.steps[at + part:])
                   for at in range(0, len(plan.steps), part)]  # fmt: skip
        with concurrent.futures.ThreadPoolExecutor(len(shorter)) as pool:
            failures = list(pool.map(failure_of, shorter))
        failing = next((i for i, text in enumerate(failures) if text), None)
        if failing is None:
            part //= 2
        else:
            plan, failure = shorter[failing], failures[failing]
            part = min(part, len(plan.steps))
    return plan, failure


@pytest.mark.parametrize("seed", range(FIRST, FIRST + ROUNDS))
def test_a_node_that_was_put_right_is_as_good_as_new(seed):
    plan = make_plan(seed)
    if ONLY is not None:
        numbers = ONLY.split(",")
        plan = plan._replace(steps=[step for step in plan.steps if str(step.number) in numbers])
    failure = failure_of(plan)
    if failure and os.environ.get("NDP_SOAK_SHORTEN"):
        plan, failure = shortened(plan, failure)
    if failure:
        steps = ",".join(str(step.number) for step in plan.steps)
        pytest.fail(
            f"seed {seed}: {failure}\nAgain: NDP_SOAK_SEED={seed} NDP_SOAK_RANDOM=1 "
            f"NDP_SOAK_STEPS={steps} tests/soak/run.sh -k random", pytrace=False)  # fmt: skip
