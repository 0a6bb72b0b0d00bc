"""The active checks of `ndp selftest`: arithmetic, memory and copies."""

import hashlib
import itertools
import json
import os
import pty
import re
import shutil
import socket
import subprocess

import pytest

from support import ROOT
from support.privileges import needs_root
from support.sim.node import BIN, LIMIT_S, eventually
from support.sim.node_kinds import put
from support.sim.selftest import CudaTrace, finish, in_pod, results, selftest, start

MIB = 1 << 20
SKIPPED = "GPU 0 arithmetic, memory and copies"
MATRIX_UNITS_OF_AMPERE = "mma-int8, mma-bf16, mma-tf32, mma-fp64"

# By the arguments of `ndp-sim cuda`: the check, and how its text begins.
FAULTS = {
    "--wrong-multiprocessor 13 --instruction fma.rn.f64":
        ("arithmetic", "failed: multiprocessor 13 disagrees with the majority in fp64, also in a second run"),
    "--bad-cell 100": ("memory", "failed: the cell at offset 0x63"),
    "--bad-copy": ("copies", "failed: the data differs"),
    "--memory-speed 30": ("memory", "warning"),
    "--copy-speed 30": ("copies", "warning")}

# The first digits of the SHA-256 of the PTX that has run on an H200.
DIGESTS = {"int": "b0492fa39259", "fp32": "810856693b20", "fp64": "68e9595c1cd0", "fp16": "5bc40fb64285",
           "sfu": "1870d7dafe28", "shared": "c66ef612810a", "mma-fp16": "28d1404a1967", "mma-int8": "916c2b6f3339",
           "mma-bf16": "74477915709d", "mma-tf32": "8cdd1f530325", "mma-fp64": "ac45c695010d", "memory": "9836cf47e432"}


def problems(checks):
    return {name: text for name, text in checks.items() if text.startswith(("failed", "warning"))}


def document(node, *args):
    process = start(node, "-o", "json", *args)
    out, lines = process.communicate(timeout=10 * LIMIT_S)
    assert process.returncode == 0, lines
    return json.loads(out)


def test_a_good_gpu_gets_a_line_with_figures_for_each_check(node):
    node.up("dgx-h100", "--gpus", "1")
    said = start(node).communicate(timeout=10 * LIMIT_S)[0]
    line = r"memory: (\d+) of (\d+) MiB tested without an error, at 3027 GB/s, 90% of the peak\n"
    tested, total = map(int, re.search(line, said).groups())
    assert 128 <= total - tested <= 130
    assert "passed   GPU 0 arithmetic: 132 of 132 multiprocessors agree in 11 units\n" in said
    assert "passed   GPU 0 copies: 53.7 GB/s to the GPU and 53.7 GB/s back, 85% of PCIe 5.0 x16\n" in said
    assert said.splitlines()[-2] == "Not tested: NVLinks, copies between GPUs, cooling, compute speed."
    assert said.splitlines()[-1].startswith("selftest passed: ") and "healthy" not in said.lower()

    found = document(node)
    figures = {each["name"]: each["figures"] for each in found["checks"] if "figures" in each}
    assert figures == {
        "GPU 0 arithmetic": {"multiprocessors": 132, "units": 11, "skippedUnits": []},
        "GPU 0 memory": {"gigabytesPerSecond": 3027.1, "peakGigabytesPerSecond": 3352.3, "speedJudged": True,
                         "percentOfPeak": 90, "testedMiB": tested, "totalMiB": total},
        "GPU 0 copies": {"gigabytesPerSecond": 53.7, "peakGigabytesPerSecond": 63.0, "speedJudged": True,
                         "percentOfPeak": 85}}
    assert (found["kernelsPassed"], found["kernelsSkipped"], found["warnings"]) == (1, 0, 0)
    assert found["notTested"] == ["NVLinks", "copies between GPUs", "cooling", "compute speed"]


def test_the_ptx_is_that_which_has_run_on_a_gpu(node):
    node.up("dgx-h100", "--gpus", "1")
    trace = CudaTrace(node)
    trace.selftest()
    loaded = {hashlib.sha256(each.encode()).hexdigest()[:12] for each in trace.ptx() if ".entry run" in each}
    assert loaded == set(DIGESTS.values())


@pytest.mark.parametrize("fault", FAULTS)
def test_each_fault_of_the_only_gpu_is_named(node, fault):
    node.up("pcie-t4", "--gpus", "1")
    node.sim(f"cuda --gpu 0 {fault}")
    check, text = FAULTS[fault]
    found = problems(selftest(node, status=int(text.startswith("failed"))))
    assert list(found) == [f"GPU 0 {check}"] and found[f"GPU 0 {check}"].startswith(text), found


def test_each_fault_among_eight_gpus_is_named_and_one_gpu_is_tested_at_a_time(node):
    node.up("dgx-h100")
    expected = {"GPU 0 arithmetic": "failed: the majority disagrees with the CPU in int, fp32, fp64, also"}
    node.sim("cuda --gpu 0 --wrong-multiprocessor all")
    for gpu, (fault, (check, text)) in enumerate(FAULTS.items(), start=2):
        node.sim(f"cuda --gpu {gpu} {fault}")
        expected[f"GPU {gpu} {check}"] = text
    trace = CudaTrace(node)
    found = problems(trace.selftest(status=1))
    assert found.keys() == expected.keys() and all(found[name].startswith(expected[name]) for name in found), found
    for name in "GPU 5 memory", "GPU 6 copies":
        assert re.search(r"(29|30)% of .*; expected at least 60%", found[name])
    in_turn = [uuid for uuid, _ in itertools.groupby(uuid for uuid, _, _ in trace.calls())]
    assert in_turn == [gpu["uuid"] for gpu in node.gpus()]
    assert trace.figures("copy", node.uuid(7)) == [16 * MIB] * 10


@pytest.mark.parametrize("fault", FAULTS)
def test_each_fault_of_a_mig_device_is_named_but_its_speed_is_only_printed(node, fault):
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "3g.40gb,1g.10gb")
    node.sim(f"cuda --gpu 0 --gi {node.gpus()[0]['mig'][1]['gi']} {fault}")
    check, text = FAULTS[fault]
    fails = text.startswith("failed")
    checks = selftest(node, status=int(fails))
    name = f"GPU 0 MIG 1 (1g.10gb) {check}"
    assert list(problems(checks)) == [name] * fails, checks
    assert checks[name].startswith(text) if fails else re.search(", (29|30)% of ", checks[name]), checks[name]
    assert "60 of 60 multiprocessors" in checks["GPU 0 MIG 0 (3g.40gb) arithmetic"]


def test_a_wrong_result_that_does_not_repeat_is_a_warning(node):
    node.up("pcie-t4", "--gpus", "3")
    for gpu, fault in enumerate(["--wrong-multiprocessor 7", "--bad-cell 15000", "--bad-copy"]):
        node.sim(f"cuda --gpu {gpu} --once {fault}")
    found = problems(selftest(node))
    assert list(found) == ["GPU 0 arithmetic", "GPU 1 memory", "GPU 2 copies"]
    assert all(text.startswith("warning") and "but not in a second run" in text for text in found.values()), found
    assert "multiprocessor 7 disagrees with the majority in int," in found["GPU 0 arithmetic"]
    assert int(re.search(r"offset (\w+)", found["GPU 1 memory"])[1], 16) // MIB == 14999


def test_what_cannot_be_compiled_or_allocated_is_skipped_and_changes_no_verdict(node):
    node.up("pcie-t4")
    node.sim("cuda --gpu 0 --no-compile --instruction fma.rn.f64")
    node.sim("cuda --gpu 1 --allocatable 5000 --memory-speed 10 --copy-speed 10")
    node.sim("cuda --gpu 2 --allocatable 8")
    node.sim("set --gpu 3 --memory-used 15200")
    found = document(node, "--even-if-used=3")
    assert (found["result"], found["kernelsPassed"], found["kernelsSkipped"], found["warnings"]) == ("passed", 4, 0, 0)
    said = {each["name"]: f"{each['result']}: {each['message']}" for each in found["checks"]}
    assert said["GPU 0 arithmetic"] == ("passed: 40 of 40 multiprocessors agree in 6 units; skipped what this GPU or "
                                        f"driver cannot compile: fp64, {MATRIX_UNITS_OF_AMPERE}")
    assert re.match(r"passed: 4096 of .*; skipped \d+ MiB that CUDA could not allocate", said["GPU 1 memory"])
    for check in "memory", "copies":
        assert said[f"GPU 2 {check}"].startswith("skipped: CUDA cannot allocate GPU memory: cuMemAlloc_v2")
    assert re.fullmatch(r"skipped: only \d+ MiB are free", said["GPU 3 memory"])


def test_an_error_or_a_hang_fails_its_own_check(node):
    node.up("pcie-t4", "--gpus", "3")
    node.sim("cuda --gpu 0 --ecc-error")
    node.sim("cuda --gpu 1 --hang")
    checks = selftest(node, "--timeout=10s", status=1)
    assert list(problems(checks)) == ["GPU 0 memory", "GPU 1 memory"]
    assert "CUDA_ERROR_ECC_UNCORRECTABLE" in checks["GPU 0 memory"] and "GPU 0 copies" not in checks
    assert "reset it" in checks["GPU 0 memory"]
    assert "the memory kernel has not finished within 10s" in checks["GPU 1 memory"]
    assert results(checks, "kernel") == ["passed"] * 3 and checks["GPU 2 copies"].startswith("passed")


def test_no_launch_keeps_a_slow_gpu_busy_for_long(node):
    """These times are those of the simulator's model."""
    node.up("pcie-t4", "--gpus", "1")
    node.sim("cuda --gpu 0 --compute-speed 0.2 --memory-speed 4")
    trace = CudaTrace(node)
    trace.selftest()
    for kernel in "arithmetic", "memory":
        assert 0.03 < max(trace.figures(kernel, node.uuid(0))) < 0.25


def test_beside_a_plugin_only_a_fenced_gpu_gives_all_its_memory(node):
    node.serve("pcie-t4", 4)
    for gpu in 2, 3:
        node.sim(f"set --gpu {gpu} --compute-mode exclusive")
    for gpu in 0, 1:
        node.sim(f"cuda --gpu {gpu} --memory-speed 10 --copy-speed 10")
    for gpu in 0, 3:
        node.ndp("health", "fence", str(gpu), "--reason=new")
    trace = CudaTrace(node)
    checks = trace.selftest()
    taken = [max(trace.figures("allocated", node.uuid(gpu))) for gpu in range(4)]
    # That is what the first kernel has always taken.
    first_kernel = trace.figures("allocated", node.uuid(1))[0]
    assert taken[0] == taken[3] > 15000 * MIB and taken[2] == first_kernel
    assert 250 * MIB < taken[1] - first_kernel <= 256 * MIB
    assert list(problems(checks)) == ["GPU 0 memory", "GPU 0 copies"]
    assert "to test the rest, fence the GPU with `ndp health fence 1 --reason selftest`" in checks["GPU 1 memory"]
    assert checks[SKIPPED.replace("0", "2")].startswith("skipped: the GPU is in exclusive mode")
    assert results(checks, "kernel") == ["passed"] * 4


def test_a_fence_does_not_count_beside_another_plugin(node):
    node.serve("pcie-t4", 4)
    node.ndp("health", "fence", "0", "--reason=new")
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(node.kubelet_dir / "nvidia-gpu.sock"))
        other.listen()
        assert selftest(node)["GPU 0 memory"].startswith("passed: 254 of ")


@pytest.mark.parametrize("name", ["nvidiaGPU-1700000000.sock", "nvidia-a100.sock"])
def test_a_plugin_with_any_socket_may_start_a_pod(node, name):
    node.up("pcie-t4", "--gpus", "1")
    node.kubelet_dir.mkdir(exist_ok=True)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(node.kubelet_dir / name))
        other.listen(100)
        assert selftest(node)["GPU 0 memory"].startswith("passed: 254 of ")
        if name.startswith("nvidiaGPU"):
            assert "another GPU plugin runs" in str(selftest(node, "--change=0", "--dry-run", status=1))


def test_a_container_without_the_kubelets_directory_cannot_know_that_no_plugin_runs(node):
    node.up("pcie-t4", "--gpus", "1")
    node.kubelet_dir = node.dir / "not-mounted"
    put(node.root, {"proc/self/mountinfo": "1 0 0:50 / / rw - overlay overlay rw\n"})
    memory = selftest(node)["GPU 0 memory"]
    assert memory.startswith("passed: 254 of ") and "run the selftest outside of this container" in memory


@pytest.mark.parametrize(("fenced", "fault", "accepted"),
                         [(False, "", False), (True, "", True), (True, "--bad-copy", False)])
def test_the_guides_command_accepts_only_a_gpu_that_was_tested_whole(node, fenced, fault, accepted):
    if not shutil.which("jq"):
        pytest.skip("jq is not installed")
    (query,) = re.findall(r"ndp selftest -o json \| jq -e '(.*?)'", (ROOT / "docs/selftest.md").read_text(), re.S)
    node.serve("pcie-t4", 4)
    for gpu in range(4 * fenced):
        node.ndp("health", "fence", str(gpu), "--reason=new")
    if fault:
        node.sim(f"cuda --gpu 0 {fault}")
    out, _ = start(node, "-o", "json").communicate(timeout=10 * LIMIT_S)
    said = subprocess.run(["jq", "-e", query], input=out, capture_output=True, text=True, check=False)
    assert ("most of a device's memory" in json.loads(out)["notTested"]) != fenced
    assert said.stdout == ("true\n" if accepted else "false\n"), said.stderr


@pytest.mark.parametrize(("profile", "setting", "how", "why"), [
    ("pcie-t4", "--display 1", {}, "the GPU drives a display"),
    ("pcie-t4", "--memory-used 900", {}, "processes may use the GPU"),
    ("pcie-t4", "", {"env": {"KUBERNETES_SERVICE_HOST": "127.0.0.1"}}, "a pod may start on the GPU"),
    ("gb200", "", {}, "the system may use this memory too"), ("orin", "", {}, "the system may use this memory too"),
    ("wsl-nvml", "", {}, "Windows uses the GPU too")])
def test_a_gpu_that_others_may_need_gives_256_mib_and_its_speed_is_not_judged(node, profile, setting, how, why):
    node.up(profile, "--gpus", "1")
    if how:
        node.kubelet_dir = node.dir / "not-mounted"
    node.sim("cuda --gpu 0 --memory-speed 10 --copy-speed 10")
    if setting:
        node.sim(f"set {setting}")
    checks = selftest(node, *["--even-if-used=0"] * ("used" in setting), **how)
    assert checks["GPU 0 memory"].startswith("passed: 254 of ") and checks["GPU 0 copies"].startswith("passed")
    assert f"only a part, because {why}; to test the rest, " in checks["GPU 0 memory"]


@pytest.mark.parametrize("setting", ["--vgpu-license 1", "--confidential on --confidential-ready 1"])
def test_the_speed_of_a_virtual_or_confidential_gpu_is_only_printed(node, setting):
    node.up("dgx-h100", "--gpus", "1")
    node.sim(f"set {setting}")
    node.sim("cuda --gpu 0 --memory-speed 5 --copy-speed 5")
    checks = selftest(node)
    assert not problems(checks) and "only a part" not in checks["GPU 0 memory"], checks


@pytest.mark.parametrize("sign", ["NVML", "processor"])
def test_a_guest_needs_only_the_speed_of_an_old_host(node, sign):
    node.up("dgx-h100", "--gpus", "2")
    if sign == "NVML":
        node.sim("set --passed-through 1")
    else:
        (node.root / "proc/cpuinfo").write_text("flags\t\t: fpu hypervisor lahf_lm\n")
    node.sim("cuda --gpu 0 --copy-speed 8")
    node.sim("cuda --gpu 1 --copy-speed 7")
    found = problems(selftest(node))
    assert list(found) == ["GPU 1 copies"] and "expected at least 60% of PCIe 3.0 x8" in found["GPU 1 copies"]
    assert "a virtual machine needs only 60% of PCIe 3.0 x8" in selftest(node)["GPU 0 copies"]


@needs_root
def test_a_pod_gets_the_same_checks_unless_its_memory_limit_is_low(node):
    node.up("pcie-t4", "--gpus", "1")
    node.sim("cuda --gpu 0 --bad-cell 100")
    status, said = in_pod(node, ["nvidia0"])
    assert status == 1 and "failed   GPU 0 memory: the cell at offset" in said, said
    node.sim("cuda --gpu 0 --bad-cell 300")
    status, said = in_pod(node, ["nvidia0"])
    assert status == 0 and "GPU 0 memory: 254 of " in said and "run the selftest on its node" in said, said
    assert "passed   GPU 0 arithmetic" in said and "passed   GPU 0 copies" in said

    (cgroup := node.root / "sys/fs/cgroup").mkdir(parents=True, exist_ok=True)
    (cgroup / "memory.max").write_text(f"{1024 * MIB}\n")
    (cgroup / "memory.current").write_text(f"{24 * MIB}\n")
    status, said = in_pod(node, ["nvidia0"])
    assert status == 0 and "the CUDA test passed" in said and "GPU 0 memory" not in said, said
    assert f"skipped  {SKIPPED}: the memory limit of this container leaves 1000 MiB" in said


def test_a_fault_that_the_test_brings_to_light_is_found_afterwards(node):
    node.up("dgx-h100", "--gpus", "3")
    node.sim("cuda --gpu 2 --hang")
    trace = CudaTrace(node)
    process = start(node, "-o", "json", before=trace.before)
    eventually(lambda: trace.figures("memory", node.uuid(2)), "the last GPU is tested", 5 * LIMIT_S, pause=0.1)
    node.sim("set --gpu 0 --remap-failure 1")
    node.sim("set --gpu 1 --ecc-uncorrected 1")
    node.sim("cuda --gpu 2")
    found = problems(finish(node, process, 1))
    assert list(found) == ["GPU 0 health", "GPU 1 UncorrectableEcc"] and "remap" in found["GPU 0 health"], found


def test_a_terminal_shows_which_check_runs(node):
    node.up("pcie-t4", "--gpus", "1")
    ours, its = pty.openpty()
    with open(ours, "rb", buffering=0) as terminal, open(its, "wb") as stderr:
        subprocess.run([BIN / "ndp", "selftest", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}",
                        f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"], stdout=subprocess.DEVNULL,
                       stderr=stderr, env=os.environ | {"TERM": "xterm"}, timeout=10 * LIMIT_S, check=True)
        shown = b""
        while b"health polls" not in shown:
            shown += terminal.read(4096)
    assert re.findall(r"\.\.\. +GPU 0 (\w+)", shown.decode())[-3:] == ["arithmetic", "memory", "copies"]
