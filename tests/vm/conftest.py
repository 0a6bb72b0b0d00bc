"""One guest for all tests, because a boot takes minutes."""

from collections.abc import Iterator

import pytest

from support.vm.disk import BASE
from support.vm.guest import Guest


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
