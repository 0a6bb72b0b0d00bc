"""The simulated node of the integration tests, for tests with NVIDIA's real driver files."""

import os

import pytest

from support.sim.node import node

__all__ = ["node"]


@pytest.fixture(autouse=True)
def private_dev() -> None:
    assert os.environ.get("NDP_PRIVATE_DEV"), "use tests/driver/run.sh: NVIDIA's libraries create files in /dev"
