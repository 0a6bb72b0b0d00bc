"""Pods that use simulated GPUs."""

from typing import Any

from support.sim.dra import Dra, results
from support.sim.node import GPU, Node

MIB = 1 << 20


def time_sliced(replicas: int, resource: str = GPU) -> dict[str, Any]:
    return {"sharing": {"timeSlicing": {"resources": [{"name": resource, "replicas": replicas}]}}}


def run_process(node: Node, pid: int, pod_uid: str, gpu: int, mib: int, load: int = 0, *args: str) -> None:
    """The driver lists the process, and the node's /proc has it in the cgroup of this pod."""
    folder = node.root / f"proc/{pid}"
    if not folder.exists():
        folder.mkdir()
        (folder / "cgroup").write_text(
            f"0::/kubepods.slice/kubepods-pod{pod_uid.replace('-', '_')}.slice/cri-containerd-{pid}.scope\n")
    node.sim(f"process --gpu {gpu} --pid {pid} --memory-used={mib} --load {load}", *args)


def claim_share(dra: Dra, name: str, device: str, memory: str) -> None:
    """Its pod is ns/pod-NAME, with the UID uid-NAME."""
    call = dra.call("Prepare", name)
    dra.answer(**{name: {"results": results(device, shareID=name, consumedCapacity={"memory": memory})}})
    outcome = call.outcomes()[name]
    assert isinstance(outcome, list), outcome
