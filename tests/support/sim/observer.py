"""`ndp observe` on a node of the tests."""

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
