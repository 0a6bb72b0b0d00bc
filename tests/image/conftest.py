"""The image's archive, unpacked; and the integration tests' simulated node."""

import hashlib
import json
import os
import pathlib
import subprocess
import tarfile
from typing import Any

import pytest

from support import ROOT
from support.shipped.image import ARCHITECTURES, IMAGES, ONLY

os.environ.setdefault("NDP_BIN_DIR", str(ROOT / "build/release/bin"))

from support.sim.node import node  # noqa: E402

__all__ = ["node"]


class Image:
    """One architecture's image, as a runtime gets it."""

    def __init__(self, arch: str, root: pathlib.Path) -> None:
        version = (IMAGES / "reference").read_text().strip().rpartition(":")[2]
        with tarfile.open(IMAGES / f"ndp-{version}{f'-{ONLY}' if ONLY else ''}.tar") as archive:

            def read(descriptor: dict[str, Any]) -> bytes:
                data = archive.extractfile("blobs/" + descriptor["digest"].replace(":", "/")).read()
                assert len(data) == descriptor["size"]
                assert "sha256:" + hashlib.sha256(data).hexdigest() == descriptor["digest"]
                return data

            (index,) = json.load(archive.extractfile("index.json"))["manifests"]
            (manifest,) = [json.loads(read(entry)) for entry in json.loads(read(index))["manifests"]
                           if entry["platform"] == {"architecture": arch, "os": "linux"}]  # fmt: skip
            self.config = json.loads(read(manifest["config"]))
            layers = [read(layer) for layer in manifest["layers"]]
        self.arch = arch
        self.size = sum(len(layer) for layer in layers)
        self.root = root
        for layer in layers:
            subprocess.run(["tar", "-xzpf", "-", "-C", str(root)], input=layer, check=True)
        self.env = dict(entry.split("=", 1) for entry in self.config["config"]["Env"])


@pytest.fixture(scope="session", params=ARCHITECTURES)
def image(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Image:
    return Image(request.param, tmp_path_factory.mktemp(request.param))
