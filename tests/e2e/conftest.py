"""One node for all tests: kubelet and containerd start once, plugins and pods come and go."""

import os
import pathlib
from collections.abc import Iterator

import pytest

from support.containers.container import View
from support.containers.node import RealNode


@pytest.fixture(scope="session")
def machine() -> Iterator[RealNode]:
    folder = os.environ.get("NDP_E2E_DIR")
    assert folder, "tests/e2e/run.sh makes the private namespaces that these tests need"
    node = RealNode(pathlib.Path(folder), os.environ["NDP_E2E_CGROUP"])
    try:
        node.up("dgx-h100")
        node.start_containerd()
        node.start_kubelet()
        yield node
    finally:
        node.close()


@pytest.fixture
def node(machine: RealNode, request: pytest.FixtureRequest) -> Iterator[RealNode]:
    yield machine
    if getattr(request.node, "failed", False):
        for plugin in machine.plugins:
            print(f"---- {plugin.log_path.name}\n{plugin.log()[-6000:]}")
        kubelet = (machine.dir / "kubelet.log").read_text(errors="replace")
        print(f"---- kubelet.log\n{kubelet[-6000:]}")
    machine.clean()


@pytest.fixture(scope="session")
def plain(machine: RealNode) -> View:
    """A container without GPUs. Anything extra in other containers came from the plugin."""
    pod = machine.pod("plain").running()
    machine.pods.remove(pod)  # it stays
    return pod.view()
