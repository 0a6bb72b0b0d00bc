#!/usr/bin/env python3
"""The plugin's processor time on a busy node, as a ratio to that of another release.

    PYTHONPATH=tests NDP_BIN_DIR=$PWD/build/release/bin build/venv/bin/python \\
        tests/bench/busy_node.py OTHER_BIN [pods] [mounts] [processes]

Both releases run at the same time, so the machine's load affects them alike. It takes about seven minutes, of
which "processes" waits five. "mounts" needs root or user namespaces. A bad ratio does not fail it.
"""

import concurrent.futures
import contextlib
import json
import os
import pathlib
import signal
import subprocess
import sys
import tempfile
import time

from support.privileges import unshare
from support.sim.container import PLUGINS, Containers
from support.sim.node import BIN, GPU, Node, eventually
from support.sim.node_kinds import KINDS, put
from support.sim.use import time_sliced

PODS, MEASURED_PODS, MOUNTS, PROCESSES = 250, 5, 10_000, 2_000
POLL_S, SCAN_S = 20, 300
# Mounts the volumes below the first argument, and runs the other arguments.
MOUNT_VOLUMES = f"""
import ctypes, os, sys
for number in range({MOUNTS}):
    path = f"{{sys.argv[1]}}/var/lib/kubelet/pods/{{number // 40:036}}/volumes/kubernetes.io~secret/{{number}}"
    os.makedirs(path)
    assert ctypes.CDLL(None).mount(b"tmpfs", path.encode(), b"tmpfs", 0, None) == 0
os.execvp(sys.argv[2], sys.argv[2:])
"""


def processor_time(process: subprocess.Popen) -> float:
    return time.clock_gettime(~process.pid << 3 | 2)  # the clock that clock_getcpuclockid returns


def used_within(process: subprocess.Popen, seconds: float) -> float:
    before = processor_time(process)
    time.sleep(seconds)
    return processor_time(process) - before


def until_idle(process: subprocess.Popen) -> None:
    eventually(lambda: used_within(process, 0.5) < 0.002, "the plugin is idle")


def spawn(stack: contextlib.ExitStack, node: Node, command: list, **more: object) -> subprocess.Popen:
    log = stack.enter_context((node.dir / "plugin.log").open("a"))
    process = stack.enter_context(subprocess.Popen(command, stderr=log, **more))
    stack.callback(process.kill)
    return process


def start(stack: contextlib.ExitStack, node: Node, programs: pathlib.Path, config: dict) -> subprocess.Popen:
    return spawn(stack, node, [
        programs / "ndp", "device-plugin", f"--host-root={node.root}", f"--driver-root-ctr-path={node.root}",
        f"--kubelet-socket={node.kubelet_dir}/kubelet.sock", f"--cdi-spec-dir={node.root}/run/cdi",
        f"--config-file={node.write_config(config)}", "--device-list-strategy=driver-mounts"])


def gpu_of(replica: str) -> str:
    return replica.partition("::")[0]


def pods(stack: contextlib.ExitStack, node: Node, programs: pathlib.Path) -> float:
    """for each new pod beside 250 others"""
    plugin = start(stack, node, programs, time_sliced(70))
    node.wait_for(allocatable=280)
    devices = [each["id"] for each in node.resources()[GPU]["devices"]]
    for gpu in range(4):
        node.allocate(1, pod=f"on-gpu{gpu}")
    # The bench writes the checkpoint itself, because the simulated kubelet needs minutes for so many pods.
    file = node.kubelet_dir / "kubelet_internal_checkpoint"
    checkpoint = json.loads(file.read_text())
    node.kubelet.send_signal(signal.SIGSTOP)
    answers = {gpu_of(next(iter(each["DeviceIDs"].values()))[0]): each
               for each in checkpoint["Data"]["PodDeviceEntries"]}
    entries = [answers[gpu_of(device)] | {"PodUID": f"pod{number}", "DeviceIDs": {"0": [device]}}
               for number, device in enumerate(devices)]
    times = []
    for count in range(PODS, PODS + MEASURED_PODS + 1):
        checkpoint["Data"]["PodDeviceEntries"] = entries[:count]
        put(node.kubelet_dir, {file.name: json.dumps(checkpoint)})
        until_idle(plugin)
        times.append(processor_time(plugin))
    assert "OutdatedAllocation" not in (node.dir / "plugin.log").read_text()
    return (times[-1] - times[0]) / MEASURED_PODS


def mounts(stack: contextlib.ExitStack, node: Node, programs: pathlib.Path) -> float:
    """for each 20 s at rest, in a pod that sees 10,000 mounts"""
    pod = Containers(node)
    pod.on_overlay = True
    volumes = pod.folder("volumes")
    command = pod.command(
        ["/programs/ndp", "device-plugin", "--device-list-strategy=cdi-mounts"],
        {"/programs": programs, "/driver-root": node.root, "/volumes": volumes, PLUGINS: node.kubelet_dir,
         "/var/lib/kubelet/pod-resources": node.dir / "pod-resources", "/var/run/cdi": node.root / "run/cdi"}, {})
    plugin = spawn(stack, node, [*unshare(), sys.executable, "-c", MOUNT_VOLUMES, volumes, *command])
    node.wait_for(allocatable=4)
    until_idle(plugin)
    return used_within(plugin, 3 * POLL_S) / 3


def processes(stack: contextlib.ExitStack, node: Node, programs: pathlib.Path) -> float:
    """for each 5 min in which a reset waits for a pod, beside 2,000 processes with 43 descriptors each"""
    plugin = start(stack, node, programs, {"health": {"recovery": {"autoReset": True}}})
    node.wait_for(allocatable=4)
    node.await_events()
    put(node.root, {"proc/2/comm": "kthreadd\n"})
    node.xid(node.allocate(1)["devices"][0], 48)
    eventually(lambda: "ResetWaits" in (node.dir / "plugin.log").read_text(), "the reset waits")
    time.sleep(12)  # the first scans are more frequent
    files = [stack.enter_context(pathlib.Path(os.devnull).open()) for _ in range(40)]
    other = spawn(stack, node, ["sleep", "infinity"], pass_fds=[file.fileno() for file in files])
    for pid in range(1000, 1000 + PROCESSES):
        (node.root / f"proc/{pid}").symlink_to(f"/proc/{other.pid}")
    # The span includes the poll that starts the next scan.
    return used_within(plugin, SCAN_S + POLL_S) * SCAN_S / (SCAN_S + POLL_S)


SCENES = {"pods": pods, "mounts": mounts, "processes": processes}


def measure(scene: str, programs: pathlib.Path) -> float:
    with contextlib.ExitStack() as stack:
        node = Node(pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ndp-"))))
        stack.callback(node.close)
        KINDS["k3s with the toolkit"].up(node)
        node.start_kubelet()
        return SCENES[scene](stack, node, programs)


def main() -> None:
    if len(sys.argv) < 2 or not pathlib.Path(sys.argv[1], "ndp").is_file() or set(sys.argv[2:]) - set(SCENES):
        sys.exit(__doc__)
    for scene in sys.argv[2:] or SCENES:
        with concurrent.futures.ThreadPoolExecutor() as pool:
            ours, other = pool.map(measure, [scene] * 2, [BIN, pathlib.Path(sys.argv[1]).resolve()])
        print(f"{scene}: ratio {ours / other:.2f}, {1000 * ours:.0f} ms instead of {1000 * other:.0f} ms "
              f"{SCENES[scene].__doc__}", flush=True)


if __name__ == "__main__":
    main()
