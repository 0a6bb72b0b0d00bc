"""GPUs that an operator has taken out of use: ndp health fence and unfence."""

from support.sim.node import LASTING, eventually, logged


def test_a_fence_reaches_both_instances_and_outlasts_restarts(node):
    plugins = [node.serve(config=LASTING), node.start_plugin(config=LASTING)]
    eventually(lambda: plugins[1].get("/readyz")[0] == 200, "both serve")
    uuid = node.uuid(3)
    node.ndp("health", "fence", "3", "--reason", "RMA 4711")
    for plugin in plugins:
        plugin.until_unhealthy(uuid, "Fenced", "RMA 4711")
    node.wait_for(capacity=8, allocatable=7)
    assert node.unhealthy() == {uuid}
    plugins[0].stop()
    plugins[1].kill()
    node.sim("boot")

    lists = len(node.lists())
    plugin = node.start_plugin(config=LASTING)
    first = eventually(lambda: node.lists()[lists:], "a list")[0]
    assert [device["id"] for device in first["devices"] if device["health"] == "Unhealthy"] == [uuid]
    plugin.until_unhealthy(uuid, "Fenced", "RMA 4711")
    node.ndp("health", "unfence", "3")
    node.wait_for(capacity=8, allocatable=8)


def test_a_fence_may_end_by_itself_and_an_unknown_gpu_is_an_error(node):
    plugin = node.serve("pcie-t4", 4)
    assert "17" in node.ndp("health", "fence", "17", "--reason", "RMA 4711", ok=False)
    assert node.unhealthy() == set()
    uuid = node.uuid(2)
    node.ndp("health", "fence", "2", "--reason", "a short test", "--for", "3s")
    # From the lists and the log, because polling could miss a short state.
    fenced = eventually(lambda: node.lists()[1], "the list with the fence")
    assert [device["id"] for device in fenced["devices"] if device["health"] == "Unhealthy"] == [uuid]
    assert "a short test" in logged(plugin.log(), reason="Fenced")[0]
    plugin.until_healthy(uuid)
    node.wait_for(capacity=4, allocatable=4)


def test_a_fence_is_saved_again_if_its_file_is_lost(node):
    """The kubelet's folder may be deleted and made again."""
    node.serve("pcie-t4", 4, config=LASTING)
    node.ndp("health", "fence", "3", "--reason", "RMA 4711")
    state = node.kubelet_dir / ".ndp-health"
    state.unlink()
    eventually(lambda: "RMA 4711" in state.read_text(), "it is written again")
