"""The last release reads the stored files that have gained optional keys. Needs NDP_LAST_RELEASE."""

from support.sim.last_release import last_release, with_last_release
from support.sim.node import LASTING, eventually
from support.sim.shares import up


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
    eventually(lambda: plugin.named_status()["gpus"][3].get("claims") == ["ns/a"], "the claim remains", pause=0.1)
