"""One guest for all tests, because a boot takes minutes."""

import pathlib
import sys
from collections.abc import Iterator

import pytest

for folder in ["integration", "e2e", "cluster"]:
    sys.path.insert(0, str(pathlib.Path(__file__).parents[1] / folder))

from disk import BASE  # noqa: E402
from guest import Guest  # noqa: E402
from simnode import pytest_runtest_makereport  # noqa: E402

__all__ = ["pytest_runtest_makereport"]


@pytest.fixture(scope="session")
def machine() -> Iterator[Guest]:
    made = Guest(BASE / "run", cgroup="")
    try:
        made.start()
        yield made
    finally:
        made.close()


@pytest.fixture
def guest(machine: Guest, request: pytest.FixtureRequest) -> Iterator[Guest]:
    yield machine
    if getattr(request.node, "failed", False):
        print(machine.diagnosis())
    machine.remove_pods()
