"""The last release reads the stored files that have gained optional keys. Needs NDP_LAST_RELEASE."""

from support.api.agent import NODE, agent
from support.sim.last_release import last_release, with_last_release
from support.sim.node import LASTING, eventually
from support.sim.shares import up

__all__ = ["agent"]


@with_last_release
def test_claims_faults_and_fences_remain(node):
    dra = up(node, 4)
    plugin = dra.serve(config=LASTING)
    node.await_events()
    assert isinstance(dra.prepare("a", "gpu-3"), list)
    for gpu in 0, 1:
        node.xid(gpu, 61)
        plugin.until_unhealthy(node.uuid(gpu), "Xid61")
    node.ndp("health", "fence", "2", "--reason=repair")
    node.ndp("release")
    node.ndp("health", "clear", "0")
    assert plugin.stop() == 0
    for file, keys in (".ndp-health", ["unchecked", "xidCleared"]), (".ndp-claims", ["advertised", "preparedAt"]):
        for key in keys:
            assert f'"{key}":' in (node.kubelet_dir / file).read_text()

    (dra.agent / "dra-slices.json").unlink()
    with last_release():
        plugin = dra.serve(config=LASTING)
    node.ndp("resume")
    eventually(lambda: dra.taints().keys() == {"gpu-1", "gpu-2"}, "only the fault and the fence remain")
    # A claim that is restored from its CDI file would have no name.
    eventually(lambda: plugin.status()["gpus"][3].get("claims") == ["ns/a"], "the claim remains")


@with_last_release
def test_the_agent_reads_the_state_of_a_plugin_that_remembers_gpus(agent, node):
    def reasons():
        return [each["reason"] for each in agent.api.objects[NODE].get("status", {}).get("conditions", [])]

    state = agent.link.parent / "plugin.json"
    agent.serve().stop()
    node.sim("function --function nvmlInitWithFlags --error 9")
    node.start_plugin(f"--agent-dir={state.parent}", "--wait-for-driver")
    eventually(lambda: '"lastSeen":' in state.read_text(), "the plugin remembers its GPUs")
    node.ndp("release")
    with last_release():
        agent.start("--repair-condition=AcceleratedHardwareReady")
    # The agent takes this reason only from plugin.json.
    eventually(lambda: reasons() == ["DriverReleased"], "the agent has read the file")
    assert '"lastSeen":' in state.read_text()
