"""The two conditions that the agent sets on the Node."""

from typing import Any

import pytest

from support.api.agent import NODE, Agent
from support.sim.node import eventually

REPAIR = "AcceleratedHardwareReady"
BOTH = ["--node-condition", f"--repair-condition={REPAIR}"]


def conditions(agent: Agent) -> dict[str, Any]:
    return {each["type"]: each for each in agent.api.objects[NODE].get("status", {}).get("conditions", [])}


def until(agent: Agent, health: str, repair: str) -> None:
    def now() -> list[str]:
        return [f"{conditions(agent)[kind]['status']} {conditions(agent)[kind]['reason']}"
                for kind in ("GPUHealthy", REPAIR)]

    try:
        eventually(lambda: now() == [health, repair], "the conditions are set")
    except pytest.fail.Exception:
        assert now() == [health, repair]


def history(agent: Agent, kind: str) -> set[str]:
    with agent.api.changed:
        return {each["status"] for _, _, path, node in agent.api.events if path == NODE
                for each in node.get("status", {}).get("conditions", []) if each["type"] == kind}
