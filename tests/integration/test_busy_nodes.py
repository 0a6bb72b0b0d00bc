"""How often ndp reads the inputs that grow with a node's pods. tests/bench/busy_node.py measures their cost."""

import contextlib
import ctypes
import os
import struct

import pytest

from support.sim.node import eventually, quick
from support.sim.node_kinds import KINDS, put
from support.sim.pods import Instance
from support.sim.reset import show_process
from support.sim.smi import Smi

IN_CLOSE_NOWRITE, IN_OPEN = 0x10, 0x20


@contextlib.contextmanager
def watch_reads(*directories):
    """Yields a function that returns the names of the files that have been read so far, in order."""
    libc, names = ctypes.CDLL(None), []
    with open(libc.inotify_init1(os.O_NONBLOCK), "rb", buffering=0) as events:
        for directory in directories:
            # With one type of event, the kernel would merge consecutive reads.
            assert libc.inotify_add_watch(events.fileno(), bytes(directory), IN_OPEN | IN_CLOSE_NOWRITE) > 0

        def reads():
            data = events.read(1 << 20)
            while data:
                _, mask, _, size = struct.unpack_from("iIII", data)
                if mask == IN_CLOSE_NOWRITE:
                    names.append(data[16:16 + size].rstrip(b"\0").decode())
                data = data[16 + size:]
            return names

        yield reads


@pytest.mark.parametrize(("api", "strategy"), [("device-plugin", "driver-mounts"), ("device-plugin", "cdi-mounts"),
                                               ("dra", "auto")])
def test_a_poll_reads_the_mount_table_once(node, api, strategy):
    once_per_poll = "cgroup.controllers"
    KINDS["k3s with the toolkit"].up(node)
    put(node.root, {f"sys/fs/cgroup/{once_per_poll}": "cpu\n"})
    Instance(node, api, f"--device-list-strategy={strategy}", config=quick()).serve(4).admit("pod", "gpu-0")
    with watch_reads(node.root / "proc/self", node.root / "sys/fs/cgroup") as reads:
        eventually(lambda: reads().count(once_per_poll) > 3, "it has polled")
        polls = " ".join(reads()).split(once_per_poll)[1:-1]
    assert {poll.count("mountinfo") for poll in polls} == {1}


def test_a_new_pod_costs_one_read_of_the_checkpoint(node):
    KINDS["k3s with the toolkit"].up(node)
    ndp = Instance(node, "device-plugin", "--device-list-strategy=driver-mounts").serve(4)
    counts = []
    for pods in range(1, 5):
        with watch_reads(node.kubelet_dir) as reads:
            ndp.admit(f"pod{pods}", "gpu")
            eventually(lambda n=pods: sum(bool(gpu.get("pods")) for gpu in ndp.plugin.status()["gpus"]) == n,
                       "it has seen the pod")
            counts.append(reads().count("kubelet_internal_checkpoint"))
    # An unrelated update can find the new file before its event arrives, which costs a second read.
    assert min(counts) == 1


@pytest.mark.long
def test_a_reset_scans_the_processes_again_only_when_its_pod_has_terminated(node):
    plugin = node.serve("pcie-t4", capacity=4, config=quick(recovery={"autoReset": True}))
    smi = Smi(node)
    node.await_events()
    show_process(node, 2, "kthreadd")
    (gpu,) = node.allocate(1, pod="train")["devices"]
    node.xid(gpu, 48)
    eventually(lambda: plugin.conditions(reason="ResetWaits"), "the reset waits")
    # Scans of the GPUs are the clock: 24 of them outlast both the first, fast scans of processes and a slow one.
    node.until_called("nvmlDeviceGetCount_v2", 24)
    with watch_reads(node.root / "proc/2") as reads:
        node.until_called("nvmlDeviceGetCount_v2", 24)
        assert not reads()
    show_process(node, 40, "dcgm-exporter", *(f"/dev/nvidia{minor}" for minor in range(4)))
    node.do("release", pod="train")
    eventually(lambda: plugin.conditions("dcgm-exporter", reason="AutoResetSkipped"), "a new scan finds the process")
    assert not smi.calls() and not plugin.conditions(reason="ResetFailed")
