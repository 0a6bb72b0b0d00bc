"""Two kinds of machine: `node` has the simulated NVML, and `machine` the real one above a stand-in for the kernel."""

import os
from collections.abc import Iterator

import pytest
from _pytest.runner import runtestprotocol

from support.realnvml import isolation
from support.realnvml.machine import WORK, Machine, has_real_driver
from support.sim.node import node

__all__ = ["node"]


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "release: a slow variant, which .ci/release runs")


@pytest.fixture(autouse=True)
def private_dev() -> None:
    assert os.environ.get("NDP_PRIVATE_DEV"), "use tests/driver/run.sh: NVIDIA's libraries create files in /dev"


@pytest.fixture
def machine(request: pytest.FixtureRequest) -> Iterator[Machine]:
    """The test boots it. All its processes and files end with the test."""
    if has_real_driver():
        pytest.skip("this machine has NVIDIA's kernel module")
    yield Machine()
    if getattr(request.node, "failed", False):
        for log in sorted(WORK.glob("*.log")):
            print(f"---- {log.name}\n{log.read_text(errors='replace')[-6000:]}")


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_protocol(item: pytest.Item, nextitem: pytest.Item | None) -> bool | None:
    """A test that uses `machine` runs in a child process with its own namespaces, and so do its fixtures."""
    if "machine" not in getattr(item, "fixturenames", ()):
        return None
    config, hook = item.config, item.ihook
    hook.pytest_runtest_logstart(nodeid=item.nodeid, location=item.location)
    reports = isolation.run(lambda: [hook.pytest_report_to_serializable(config=config, report=report)
                                     for report in runtestprotocol(item, log=False, nextitem=nextitem)])
    for report in reports:
        hook.pytest_runtest_logreport(report=hook.pytest_report_from_serializable(config=config, data=report))
    # The test before may have left fixtures for this one. pytest has no public way to end them.
    item.session._setupstate.teardown_exact(nextitem)
    hook.pytest_runtest_logfinish(nodeid=item.nodeid, location=item.location)
    return True
