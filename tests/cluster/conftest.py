"""One cluster for all tests. It is cleaned up after each test."""

import os
import pathlib
from collections.abc import Iterator

import pytest

from support.cluster.cluster import Cluster


@pytest.fixture(scope="session")
def machine() -> Iterator[Cluster]:
    made = Cluster(pathlib.Path(os.environ["NDP_E2E_DIR"]), os.environ["NDP_E2E_CGROUP"])
    try:
        made.start()
        yield made
    finally:
        made.close()


@pytest.fixture
def cluster(machine: Cluster, request: pytest.FixtureRequest) -> Iterator[Cluster]:
    machine.use_kubelet(getattr(request, "param", "1.37"))
    machine.until_no_gpus()
    yield machine
    if getattr(request.node, "failed", False):
        print(machine.plugin_logs(), "---- events", machine.warnings(), sep="\n")
    machine.clean()
