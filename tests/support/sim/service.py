"""`ndp service` on a simulated node, started as systemd does."""

import socket

from support.sim.node import LIMIT_S, Node, Plugin


class Service(Plugin):
    subcommand = "service"

    def __init__(self, node: Node, *args: str, env: dict[str, str] | None = None) -> None:
        name = f"service{len(list(node.dir.glob('service*.log')))}"
        path = str(node.dir / f"{name}.notify")
        self.systemd = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self.systemd.bind(path)
        self.systemd.settimeout(LIMIT_S)
        config = node.dir / "service.yaml"
        if not config.exists():
            config.write_text("version: v1\n")
        variables = {"NOTIFY_SOCKET": path, "CONFIG_FILE": str(config)} | (env or {})
        super().__init__(node, list(args), variables, name, True, None)
        node.plugins.append(self)

    def until_notified(self, words: str) -> str:
        """Everything that systemd has heard since the last call."""
        heard = ""
        while words not in heard:
            heard += self.systemd.recv(4096).decode() + "\n"
        return heard


def start_service(node: Node, *args: str) -> Service:
    """Returns when the service is ready."""
    service = Service(node, *args)
    service.until_notified("READY=1")
    service.systemd.close()
    return service
