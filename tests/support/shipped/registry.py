"""A container registry on 127.0.0.1, for the tests of `make push` and `make publish`."""

import contextlib
import json
import os
import pathlib
import re
import subprocess
from collections.abc import Iterator

from support import ROOT
from support.sim.node import eventually

USER, PASSWORD = "octo", "secret"
HASHED = "$2b$04$Lam8nMiJ/kW79G8zh.HUOulu.yQr6M30D7qflOWEyvEy4zQEugjtG"


@contextlib.contextmanager
def running_registry(folder: pathlib.Path, with_password: bool = False) -> Iterator[tuple[str, dict[str, str]]]:
    """Yields its host, and an environment in which skopeo uses it without TLS. Helm shares skopeo's logins."""
    (folder / ".config/containers").mkdir(parents=True)
    (folder / "htpasswd").write_text(f"{USER}:{HASHED}\n")
    config = {"version": "0.1", "http": {"addr": "127.0.0.1:0"},
              "storage": {"filesystem": {"rootdirectory": f"{folder}/storage"}}}
    if with_password:
        config["auth"] = {"htpasswd": {"realm": "tests", "path": f"{folder}/htpasswd"}}
    (folder / "config.json").write_text(json.dumps(config))
    log = folder / "log"
    with log.open("w") as out, subprocess.Popen([ROOT / "build/docker-registry", "serve", folder / "config.json"],
                                                stdout=out, stderr=out) as server:
        try:
            host = eventually(lambda: re.search(r'listening on ([\d.:]+)"', log.read_text()), "the registry runs")[1]
            (folder / ".config/containers/registries.conf").write_text(
                f'[[registry]]\nlocation = "{host}"\ninsecure = true\n')
            logins = str(folder / "logins.json")
            # Without the options of the make that runs the tests.
            yield host, os.environ | {"HOME": str(folder), "REGISTRY_AUTH_FILE": logins, "HELM_REGISTRY_CONFIG": logins,
                                      "MAKEFLAGS": ""}
        finally:
            server.kill()


def readme_commands(registry: str, folder: pathlib.Path) -> tuple[list[str], list[str]]:
    """The arguments of the README's `make push` and of its `helm install`.

    The values file is created in `folder`, because the clone may have that of a real cluster.
    """
    readme = (ROOT / "README.md").read_text()
    make = re.search(r"^make (push [^#\n]*)", readme, re.MULTILINE)[1]
    helm = re.search(r"^helm (install [^#\n]*)", readme, re.MULTILINE)[1]
    values = folder / re.search(r"^touch (.*)", readme, re.MULTILINE)[1]
    values.touch()
    return (re.sub(r"REGISTRY=\S+", f"REGISTRY={registry}", make).split(),
            [str(values) if word == values.name else word for word in helm.split()])
