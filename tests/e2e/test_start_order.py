"""If the plugin starts before the kubelet, an existing static pod is not rejected."""

import pytest

from support.sim.node import GPU, eventually

CDI = "--device-list-strategy=cdi-cri"


@pytest.fixture
def stopped(node):
    node.plugin(CDI).stop()  # the kubelet has now written its files, and knows the resource
    node.stop_kubelet()
    yield node
    if node.kubelet.poll() is not None:
        node.start_kubelet()


@pytest.mark.parametrize("known", [True, False], ids=["known-resource", "fresh-node"])
def test_plugin_first(stopped, known):
    if not known:
        (stopped.kubelet_dir / "kubelet_internal_checkpoint").unlink()
    plugin = stopped.start_plugin(*stopped.machine_args(), CDI)
    eventually(lambda: plugin.status()["resources"], "the plugin has its list and waits for a kubelet")
    pod = stopped.pod("static", {GPU: 1})
    stopped.start_kubelet_with_pods()
    pod.running()
    assert len(stopped.held(pod)) == 1


def test_kubelet_first(stopped):
    stopped.start_kubelet()
    stopped.plugin(CDI)
    pod = stopped.pod("later", {GPU: 1}).running()
    assert len(stopped.held(pod)) == 1
