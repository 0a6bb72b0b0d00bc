"""A real kubelet leaves init containers out of its pod resources API, but their GPUs are in use."""

import time

from support.containers.node import POD_LIMIT_S, main_container
from support.sim.node import GPU, eventually, logged

SHARED = f"{GPU}.shared"
SHARING = {"sharing": {"timeSlicing": {"renameByDefault": True, "resources": [{"name": GPU, "replicas": 2}]}}}


def test_gpus_of_init_containers_are_withheld_until_their_pods_end(node):
    plugin = node.plugin("--device-list-strategy=cdi-cri", config={})
    more = node.pod("more", {GPU: 1}, initContainers=[main_container({GPU: 4}, "init")])
    only = node.pod("only", initContainers=[main_container({GPU: 3}, "init")])
    eventually(lambda: all("running" in pod.container_status("init")["state"] for pod in [more, only]),
               "the init containers run", POD_LIMIT_S)
    node.write_config(SHARING)

    def freed():
        """From the log, because a GPU may be free only for a moment."""
        return [line for line in logged(plugin.log(), reason="HeldByPod", resource=SHARED) if "condition ended" in line]

    def free_gpus():
        return len(node.advertised().get(SHARED) or []) // 2

    assert eventually(free_gpus, "the GPU without a pod is shared") == 1
    time.sleep(22)  # for several answers of the pod resources API
    assert not freed()
    # A new instance has never seen either pod, and must find out which one has ended.
    plugin.stop()
    only.remove()
    node.plugin("--device-list-strategy=cdi-cri", config=SHARING)
    eventually(lambda: free_gpus() == 4, "the GPUs of the ended init container are free", 60)
