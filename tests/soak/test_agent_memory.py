"""`ndp-kube agent` runs for months, and gets an event whenever its Node object changes."""

import pathlib
import re

from support.api.agent import CONFIG, NODE, agent, share
from support.sim.node import LASTING, eventually, node

__all__ = ["agent", "node"]


def test_the_agent_does_not_grow(agent):
    def kib_after(events):
        for event in range(events):
            agent.api.put(NODE, labels={f"label{i}": str(event) for i in range(20)})
        agent.api.put(NODE, labels={CONFIG: str(events)})
        agent.until_linked(str(events))
        status = pathlib.Path(f"/proc/{agent.process.pid}/status").read_text()
        return {name: int(kib) for name, kib in re.findall(r"(\w+):\s+(\d+) kB", status)}

    agent.write()
    agent.start()
    kib_after(0)
    before, after = kib_after(1000), kib_after(10_000)
    assert after["RssAnon"] - before["RssAnon"] < 200 and after["VmRSS"] < 8 << 10


def test_a_fault_on_a_node_with_250_large_pods(agent, node):
    agent.serve(LASTING | share(32), capacity=256)
    fields = {f"f:field-{i}": {} for i in range(600)}  # 11 KB
    for pod in range(250):
        agent.api.put(f"/api/v1/namespaces/default/pods/p{pod}",
                      metadata={"uid": f"p{pod}", "managedFields": [{"fieldsV1": fields}]})
        node.allocate(1, pod=f"p{pod}")
    agent.start("--label-node", "--node-condition", "--kube-api-qps=1000")
    node.xid("0,1,2,3,4,5,6,7", 119)
    eventually(lambda: sum(reason == "Xid119" for _, reason in agent.events()) == 251, "all have their event", 120)
    peak = re.search(r"VmHWM:\s+(\d+) kB", pathlib.Path(f"/proc/{agent.process.pid}/status").read_text())
    print(peak[0])
    assert int(peak[1]) < 16 << 10
