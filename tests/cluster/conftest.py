"""One cluster for all tests. It is cleaned up after each test."""

import os
import pathlib
import sys
from collections.abc import Iterator

import pytest

for folder in ["integration", "e2e"]:
    sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / folder))

from cluster import Cluster  # noqa: E402
from simnode import pytest_runtest_makereport  # noqa: E402

__all__ = ["pytest_runtest_makereport"]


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
    yield machine
    if getattr(request.node, "failed", False):
        print(machine.plugin_logs(), "---- events", machine.warnings(), sep="\n")
    machine.clean()
