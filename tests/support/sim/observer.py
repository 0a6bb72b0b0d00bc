"""`ndp observe` on a node of the tests."""

from collections.abc import Callable
from typing import Any

from support.sim.node import Node, Plugin, eventually


class Observer(Plugin):
    subcommand = "observe"

    def __init__(self, node: Node, *args: str, config: dict[str, Any] | None = None,
                 driver_root: str = "", **env: str) -> None:
        file = [f"--config-file={node.write_config(config)}"] if config else []
        super().__init__(node, [*args, *file], {"NODE_NAME": "n1"} | env, f"observer{len(node.plugins)}", True,
                         driver_root)
        node.plugins.append(self)

    def until_states(self, *states: str) -> dict[str, Any]:
        """Returns the first report in which the GPUs have these states."""

        def report() -> dict[str, Any]:
            status = self.status()
            if tuple(gpu["state"] for gpu in status["gpus"]) != states:
                raise LookupError(status["summary"])
            return status

        return eventually(report, f"the GPUs are {states}")


def warn_often(node: Node, gpus: int, status: Callable[[], dict[str, Any]]) -> None:
    """Lets at least 200 warnings begin and clear."""
    for pending in [1, 0] * -(-200 // gpus):
        node.sim(f"set --remap-pending {pending}")

        def is_seen(expected: int = pending * gpus) -> bool:
            return [each["reason"] for each in status()["conditions"]].count("RowRemapPending") == expected

        eventually(is_seen, "the observer has polled all GPUs", pause=0.05)
