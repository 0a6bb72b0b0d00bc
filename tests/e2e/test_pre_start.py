"""health.preStartCheck and `ndp reset` with a real kubelet."""

from support.sim.node import GPU, eventually


def test_a_container_does_not_restart_on_a_gpu_that_needs_a_reset(node):
    plugin = node.plugin(config={"health": {"preStartCheck": True}})
    pod = node.pod("crashes", {GPU: 1}).running()
    (gpu,) = node.held(pod)
    try:
        node.xid(gpu["uuid"], 48)
        plugin.until_unhealthy(gpu["uuid"], "Xid48")
        node.kill(pod)

        def refusal():
            """Between its attempts, the kubelet may say CrashLoopBackOff."""
            status = pod.container_status()
            assert status["restartCount"] == 0, status
            waiting = status["state"]["waiting"]
            return waiting["reason"] == "CreateContainerConfigError" and waiting["message"]

        assert "needs a reset: XID 48" in eventually(refusal, "the start is refused")

        node.ndp("reset", gpu["uuid"], "--no-wait")
        plugin.until_unhealthy(gpu["uuid"], "ResetWaits", "for pod")
        pod.remove()
        plugin.until_healthy(gpu["uuid"])
        eventually(lambda: len(node.advertised()[GPU]) == 8, "the kubelet has all GPUs again")
        node.pod("after", {GPU: 8}).running()
    finally:
        node.sim("clear")
        node.ndp("health", "clear", "all")
