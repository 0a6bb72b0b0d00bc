"""`ndp selftest` on simulated machines."""

import json
import os
import re
import shutil
import signal
import socket
import stat
import subprocess

import pytest

from support.manual import check_sample
from support.privileges import can_mount, needs_root
from support.sim.container import Containers
from support.sim.node import BIN, LIMIT_S, eventually, quick
from support.sim.selftest import finish, in_pod, results, selftest, start


def files(folder):
    return {path: path.lstat().st_mtime_ns for path in folder.rglob("*") if "ndp-sim" not in str(path)}


def mig(node):
    return [sorted((each["gi"], each["ci"]) for each in gpu["mig"]) for gpu in node.gpus()]


@pytest.mark.parametrize(("profile", "driver_root"), [
    ("dgx-h100", ""), ("dgx1-v100", ""), ("pcie-t4", ""), ("mixed", ""), ("driver-container", "run/nvidia/driver"),
    ("gke", "home/kubernetes/bin/nvidia")])
def test_a_good_machine_passes_and_stays_as_it_is(node, profile, driver_root):
    node.up(profile)
    before = files(node.root)
    settings = {"MIG_LAYOUT": "all-balanced", "CONFIG_FILE": "/missing", "AGENT_DIR": str(node.root)}
    checks = selftest(node, driver_root=driver_root, env=settings)
    kernels = [text for name, text in checks.items() if name.endswith("kernel")]
    assert len(kernels) == sum(len(gpu["mig"]) or 1 for gpu in node.gpus())
    where = "in a container" if can_mount() else "without a container"
    assert all(text.startswith("passed") and where in text for text in kernels), checks
    assert checks["driver rules"].startswith("passed") and checks["plugin"].startswith("passed")
    assert "warning" not in results(checks, ""), checks
    assert files(node.root) == before and not node.kubelet_dir.joinpath(".ndp").exists()


def test_each_mig_device_computes_also_without_a_namespace(node):
    node.up("dgx-h100", "--gpus", "3")
    node.partition(0, "3g.40gb,1g.10gb")
    node.sim("mig", "--gpu", "2", "--mode", "on")
    assert results(selftest(node), "kernel") == ["passed", "passed", "passed", "skipped"]
    process = start(node, before=["setpriv", "--bounding-set=-sys_admin"] if can_mount() else [])
    lines = process.communicate(timeout=10 * LIMIT_S)[0].splitlines()
    assert process.returncode == 0 and lines[-1] == "selftest passed in part: only 3 of 4 kernels have run"
    assert any(line.startswith("skipped  container: kernels run without a mount namespace") for line in lines)
    assert "passed   GPU 0 MIG 1 (1g.10gb) kernel: the CUDA test passed, without a container" in lines


@pytest.mark.parametrize("lacks", ["driver", "module", "GPUs"])
def test_nothing_passes_without_a_gpu(node, lacks):
    node.up(*(["none"] if lacks == "driver" else ["pcie-t4", "--gpus", "1"]))
    if lacks != "driver":
        node.sim("driver gone" if lacks == "module" else "gpu --gpu 0 --remove")
    for form in ["text", "json"]:
        process = start(node, "-o", form)
        said = "".join(process.communicate(timeout=LIMIT_S))
        assert process.returncode == 1 and "failed   driver: " in said and "passed" not in said


def test_a_bad_gpu_fails_alone(node):
    node.up("dgx-h100")
    node.sim("set --gpu 0 --cuda-fault wrong-result")
    node.sim("set --gpu 1 --cuda-fault crash")
    node.sim("set --gpu 2 --remap-failure 1")
    node.sim("set --gpu 3 --compute-mode prohibited")
    node.remove_device("/dev/nvidia4")
    node.sim("gpu --gpu 5 --state lost")
    checks = selftest(node, status=1)
    assert checks["GPU 0 kernel"].startswith("failed: wrong result: number 16506 is")
    assert "GPU 0 memory" not in checks
    assert checks["GPU 1 kernel"].startswith("failed: cuLaunchKernel has crashed with signal 6")
    assert checks["GPU 2"].startswith("failed") and "remap" in checks["GPU 2"] and "GPU 2 kernel" not in checks
    assert checks["GPU 3 kernel"].startswith("failed") and "compute mode" in checks["GPU 3 kernel"]
    assert checks["GPU 4 kernel"].startswith("failed: pods would not get it: /dev/nvidia4 is missing")
    assert checks["GPU 5"].startswith("failed") and "GPU is lost" in checks["GPU 5"]
    assert results(checks, "GPU 6") == results(checks, "GPU 7") == ["passed"] * 5


def test_a_laptop_gets_a_true_verdict(node):
    """It has a desktop on its GPU, cannot read the power, and has not run CUDA since its boot."""
    node.up("pcie-t4", "--gpus", "1")
    node.sim("set --memory-used 596 --display 1")
    node.sim("function --function nvmlDeviceGetPowerUsage --error 999")
    node.remove_device("/dev/nvidia-uvm")
    checks = selftest(node, status=3)
    assert checks["GPU 0"].startswith("passed") and "but nvmlDeviceGetPowerUsage" in checks["GPU 0"]
    assert "nvidia-modprobe -u -c=0" in checks["GPU 0 kernel"]
    node.add_device("/dev/nvidia-uvm", 508, 0)
    assert "add --even-if-used 0" in selftest(node, status=3)["GPU 0 kernel"]
    assert selftest(node, "--even-if-used=0")["GPU 0 kernel"].startswith("passed")
    assert "no GPU '1'" in selftest(node, "--even-if-used=1", status=1)["even-if-used"]
    assert start(node, "--even-if-used=0", "--change=0").wait(LIMIT_S) == 2
    node.sim("function --function nvmlDeviceGetTemperature --error 999")
    assert selftest(node, status=1)["GPU 0"].startswith("failed: queries of the GPU keep failing")


def test_an_idle_mps_server_keeps_its_gpu(node):
    node.up("pcie-t4", "--gpus", "3")
    node.sim("set --memory-used 28")
    node.sim("set --gpu 0 --compute-mode exclusive")
    node.sim("set --gpu 1 --compute-mode exclusive --memory-used 1")
    assert results(selftest(node), "kernel") == ["skipped", "passed", "passed"]


@needs_root
def test_root_can_use_a_program_that_only_its_owner_may_start(node):
    node.up("pcie-t4", "--gpus", "1")
    program = shutil.copy(BIN / "ndp", node.dir / "ndp")
    os.chown(program, 1000, 1000)
    os.chmod(program, 0o744)
    assert "in a container" in selftest(node, program=program)["GPU 0 kernel"]


@needs_root
def test_a_library_of_ndp_below_a_path_with_dots_is_in_the_container(node):
    """conda-forge's compiler sets the run path PREFIX/bin/../lib."""
    node.up("pcie-t4", "--gpus", "1")
    for name in "bin", "lib":
        (node.dir / name).mkdir()
    needed = subprocess.check_output(["ldd", BIN / "ndp"], text=True)
    shutil.copy(re.search(r"libm\.so\.6 => (\S+)", needed)[1], node.dir / "lib")
    kernel = selftest(node, env={"LD_LIBRARY_PATH": f"{node.dir}/bin/../lib"})["GPU 0 kernel"]
    assert kernel.startswith("passed") and "in a container" in kernel


def test_hangs_end_in_a_verdict(node):
    node.up("pcie-t4", "--gpus", "3")
    node.sim("gpu --gpu 0 --state hung")
    node.sim("set --gpu 1 --cuda-fault hang")
    checks = selftest(node, "--timeout=10s", status=1)
    assert checks["GPU 0"].startswith("failed: the scan of the GPU has not finished within 10s")
    assert checks["GPU 1 kernel"].startswith("failed: cuCtxSynchronize has not finished within 10s")
    assert checks["GPU 2 kernel"].startswith("passed")
    node.sim("function --function nvmlInitWithFlags --hang")
    assert results(selftest(node, "--timeout=1s", status=1), "") == ["failed"]
    eventually(lambda: "ndp" not in node.sim("sessions"), "no child is left")


@needs_root
@pytest.mark.parametrize(("library", "words"), [
    ("libnvidia-ptxjitcompiler", "cuModuleLoadData: CUDA_ERROR_JIT_COMPILER_NOT_FOUND"),
    ("libcuda", "a container cannot load CUDA: libcuda.so.1")])
def test_a_library_that_only_the_node_has_fails(node, library, words):
    """It has another version in its name, so the answer lacks it. The node's own programs still find it."""
    node.up("pcie-t4", "--gpus", "1")
    (link,) = node.root.glob(f"usr/lib/*/{library}.so.1")
    link.resolve().rename(link.with_name(f"{library}.so.1.2.3"))
    link.unlink()
    link.symlink_to(f"{library}.so.1.2.3")
    checks = selftest(node, status=1, env={"LD_LIBRARY_PATH": str(link.parent)})
    assert checks["GPU 0 kernel"].startswith(f"failed: {words}")


@needs_root
def test_a_node_that_leads_to_another_gpu_fails(node):
    node.up("pcie-t4", "--gpus", "2")
    node.remove_device("/dev/nvidia0")
    node.add_device("/dev/nvidia0", 195, 1)
    checks = selftest(node, status=1)
    assert results(checks, "kernel") == ["failed", "passed"] and "CUDA_ERROR_NO_DEVICE" in checks["GPU 0 kernel"]


def test_beside_a_plugin_it_leaves_used_gpus_alone(node):
    plugin = node.serve("dgx-h100")
    for gpu in range(1, 8):
        node.ndp("health", "fence", str(gpu), "--reason=new")
    node.wait_for(allocatable=1)
    node.allocate(1, pod="train")
    node.sim("set --gpu 1 --memory-used 300")
    (smi := node.root / "usr/bin/nvidia-smi").write_text(
        f'#!/bin/sh\n[ "$2" != {node.gpus()[2]["pci"]} ] || echo "4711, python3"\n')
    assert os.access(smi, os.X_OK)
    node.await_events()
    node.xid(3, 79)
    eventually(lambda: plugin.conditions(reason="Xid79"), "the plugin knows the fault")
    node.sim("set --gpu 3 --recovery-action 0")
    for gpu in range(4):
        node.sim(f"set --gpu {gpu} --cuda-fault crash")
    checks = selftest(node, "--even-if-used=0", status=1)
    assert results(checks, "kernel") == ["skipped"] * 3 + ["failed"] + ["passed"] * 4
    assert "train" in checks["GPU 0 kernel"] and "300 MiB" in checks["GPU 1 kernel"]
    assert "4711, python3" in checks["GPU 2 kernel"] and "79" in checks["GPU 3 kernel"]
    assert len(node.events("registered")) == 1

    node.remove_device("/dev/nvidia-uvm")
    assert selftest(node, status=1)["GPU 7 kernel"].startswith("failed: pods would not get it: /dev/nvidia-uvm")
    node.add_device("/dev/nvidia-uvm", 508, 0)

    for dry_run in [[], ["--dry-run"]]:
        assert "another GPU plugin runs" in selftest(node, "--change=7", *dry_run, status=1)["change"]
    node.ndp("release")
    opened = node.calls()["nvmlInitWithFlags"]
    assert selftest(node, status=3)["driver"].startswith("skipped: the plugin has released the driver")
    assert node.calls()["nvmlInitWithFlags"] == opened

    # Now only the kubelet's checkpoint knows the pod.
    plugin.stop()
    assert "holds it" in selftest(node, "--change=0", status=1)["GPU 0 plan"]
    (node.kubelet_dir / "kubelet_internal_checkpoint").write_text("{")
    assert results(selftest(node, status=3), "kernel") == ["skipped"] * 8


@needs_root
def test_in_a_pod_it_checks_the_gpu_of_the_pod(node):
    node.up("pcie-t4", "--gpus", "2")
    node.sim("set --gpu 0 --cuda-fault crash")
    pod = Containers(node)
    dev = pod.folder("dev")
    os.mknod(dev / "null", 0o666 | stat.S_IFCHR, os.makedev(1, 3))

    def run(*args, visible="void", **env):
        done = pod.run(["ndp", "selftest", *args], {"/dev": dev}, {"NVIDIA_VISIBLE_DEVICES": visible} | env)
        return done.returncode, done.stdout

    status, said = run()
    assert status == 1 and "give the pod a GPU" in said
    (dev / "nvidia1").touch()
    status, said = run()
    assert status == 0 and "GPU 1 kernel: the CUDA test passed, in this pod" in said and "GPU 0" not in said
    assert run(visible="all")[0] == 3
    # The test pod of the chart says that it has asked for one GPU.
    assert run(visible="all", NDP_GPU_REQUESTED="true")[0] == 0
    (dev / "nvidia0").touch()
    assert run(visible="all", NDP_GPU_REQUESTED="true")[0] == 3
    assert run("--change=1")[0] == 1


def test_it_tests_the_gpus_of_a_pod_that_only_the_checkpoint_has(node):
    plugin = node.serve()
    node.allocate(8, pod="ended")
    plugin.stop()
    node.do("release", pod="ended", keep_checkpoint=True)
    assert results(selftest(node), "kernel") == ["passed"] * 8


@needs_root
@pytest.mark.parametrize(("profile", "device", "visible"), [
    ("desktop", "nvidia0", "void"), ("wsl-nvml", "dxg", "all"), ("orin", "nvidia0", "all")])
def test_a_first_gpu_passes_in_a_pod_and_does_not_fail_on_the_node(node, profile, device, visible):
    node.up(profile)
    status, result = (3, "skipped") if profile == "desktop" else (0, "passed")
    assert results(selftest(node, status=status), "kernel") == [result]
    status, said = in_pod(node, [device], visible)
    assert status == 0 and "the CUDA test passed, in this pod" in said and "selftest passed: " in said, said


@pytest.mark.parametrize("profile", ["wsl-nvml", "orin"])
def test_no_kernel_runs_beside_a_pod_on_wsl_or_a_jetson(node, profile):
    node.up(profile)
    node.start_kubelet()
    node.start_plugin()
    node.wait_for(allocatable=1)
    node.allocate(1)
    assert results(selftest(node, status=3), "kernel") == ["skipped"]


@pytest.mark.parametrize("profile", ["wsl-nvml", "pcie-t4"])
def test_queries_that_fail_on_wsl_or_a_vgpu_are_a_warning_as_for_the_plugin(node, profile):
    node.up(profile, "--gpus", "1")
    if profile == "pcie-t4":
        node.sim("set --vgpu-license 1")
    for function in "nvmlDeviceGetUtilizationRates", "nvmlDeviceGetPowerUsage":
        node.sim(f"function --function {function} --error 999")
    assert selftest(node)["GPU 0"].startswith("warning")


@pytest.mark.parametrize("function", ["nvmlSystemGetDriverVersion", "nvmlSystemGetCudaDriverVersion"])
def test_a_jetson_need_not_tell_its_versions(node, function):
    node.up("orin")
    node.sim(f"function --function {function}{'_v2' * ('Cuda' in function)} --error not-supported")
    checks = selftest(node)
    assert checks["driver"].startswith("warning") and checks["GPU 0"].startswith("passed")
    node.start_kubelet()
    node.start_plugin()
    node.wait_for(capacity=1, allocatable=1)


@pytest.mark.parametrize(("profile", "layout", "idle"), [
    ("dgx-a100-80", "3g.40gb,2g.20gb,1g.10gb*2", 252), ("rtx-pro-6000", "1g.24gb*4", 256)])
def test_the_idle_memory_of_mig_slices_is_not_a_process(node, profile, layout, idle):
    node.up(profile, "--gpus", "2")
    for gpu in range(2):
        node.partition(gpu, layout)
    assert results(selftest(node), "kernel") == ["passed"] * 8
    node.sim(f"set --gpu 1 --memory-used {idle + 100}")
    lines = start(node).communicate(timeout=10 * LIMIT_S)[0].splitlines()
    assert [line for line in lines if "GPU 1" in line and "kernel" in line] == [
        f"skipped  GPU 1 kernel (4 devices): the whole GPU must be free, but a process uses {idle + 100} MiB of its "
        "memory"]
    assert lines[-1] == "selftest passed in part: only 4 of 8 kernels have run"


def test_the_file_cache_in_the_memory_of_a_gb200_is_not_a_process(node):
    node.up("gb200", "--gpus", "1")
    node.sim("set --memory-used 9000")
    assert results(selftest(node), "kernel") == ["passed"]


def test_degraded_gpus_are_warnings_also_without_a_plugin(node):
    node.up("dgx-h100", "--gpus", "4")
    node.sim("set --gpu 0 --ecc-uncorrected 1")
    node.sim("set --gpu 1 --nvlinks-down 18")
    for gpu in (2, 3):
        node.sim(f"set --gpu {gpu} --pcie-lanes 1")
    assert {name for name, text in selftest(node).items() if text.startswith("warning")} == {
        "GPU 0 UncorrectableEcc", "GPU 1 NvLinkDown", "GPU 2 PcieLinkNarrow", "GPU 3 PcieLinkNarrow"}
    lines = start(node).communicate(timeout=10 * LIMIT_S)[0].splitlines()
    assert "warning  GPUs 2, 3 PcieLinkNarrow: the PCIe link has only 1 of 16 lanes" in lines
    assert lines[-1].startswith("selftest passed with warnings: ") and lines[-1].endswith("; 4 warnings")


def test_it_fails_for_what_the_plugin_of_the_node_blocks(node):
    plugin = node.serve("pcie-t4", 4, config=quick())
    node.ndp("health", "fence", "0", "--reason=new")
    assert set(results(selftest(node), "GPU")) == {"passed"}
    node.sim("set --gpu 2 --unrepairable 1")
    node.sim("gpu --gpu 3 --remove")
    eventually(lambda: plugin.conditions(reason="GpuMissing") and plugin.conditions(reason="MemoryUnrepairable"),
               "the plugin knows both", pause=0.1)
    checks = selftest(node, status=1)
    assert checks["GPU 3 GpuMissing"].startswith("failed") and checks["GPU 2 kernel"].startswith("failed")
    assert sum("cannot be repaired" in text for text in checks.values()) == 1, checks


def test_a_gpu_that_a_stopped_plugin_knew_is_missed(node):
    node.serve("pcie-t4", 4).stop()
    assert "warning" not in results(selftest(node), "")
    address = node.gpus()[1]["pci"]
    node.sim("gpu --gpu 1 --remove")
    node.sim("boot")
    warnings = {name: text for name, text in selftest(node).items() if text.startswith("warning")}
    assert list(warnings) == [f"earlier GPU {address}"] and "had 4 GPUs, and now 3" in str(warnings)


def test_a_broken_nvidia_uvm_fails_a_free_gpu_and_is_a_warning_on_a_busy_one(node):
    node.up("pcie-t4", "--gpus", "2")
    node.sim("set --cuda-fault no-start")
    node.sim("set --gpu 1 --memory-used 9000")
    node.sim("function --function nvmlDeviceGetAddressingMode --error 999")
    checks = selftest(node, status=1)
    assert checks["GPU 0 kernel"].startswith("failed: cuInit: CUDA_ERROR_UNKNOWN")
    assert checks["GPU 1"].startswith("warning") and checks["GPU 1 kernel"].startswith("skipped")
    assert "ndp release" in checks["GPU 1"].partition("rmmod")[0]
    assert "rmmod nvidia_uvm" in checks["GPU 0 kernel"] and "rmmod nvidia_uvm" in checks["GPU 1"]


def test_error_3_of_cuinit_leads_to_the_option_of_nvidia_uvm(node):
    node.up("pcie-t4", "--gpus", "1")
    node.sim("cuda --gpu 0 --not-initialized")
    kernel = selftest(node, status=1)["GPU 0 kernel"]
    assert kernel.startswith("failed: cuInit: CUDA_ERROR_NOT_INITIALIZED (3)") and "uvm_disable_hmm=1" in kernel


def test_the_manual_shows_what_it_prints(node):
    def printed(*args):
        return start(node, *args).communicate(timeout=10 * LIMIT_S)[0].replace(str(node.root), "")

    node.up("dgx-h100", "--gpus", "3")
    check_sample("docs/selftest.md", "--dry-run", printed("--change=0", "--dry-run"))
    if can_mount():
        node.sim("set --gpu 1 --memory-used 61440")
        node.sim("set --gpu 2 --pcie-lanes 4")
        node.sim("cuda --gpu 2 --copy-speed 21.3")
        check_sample("docs/selftest.md", "sudo ndp selftest", printed())
        check_sample("docs/selftest.md", "--logs", in_pod(node, ["nvidia0"])[1])


def test_it_respects_claims_and_other_dra_drivers(node):
    node.up("pcie-t4", "--gpus", "2")
    node.kubelet_dir.mkdir(exist_ok=True)
    claim = {"namespace": "team", "name": "train", "uid": "1234", "devices": [{"name": "gpu-1", "uuid": node.uuid(1)}]}
    (node.kubelet_dir / ".ndp-claims").write_text(json.dumps({"version": 1, "open": True, "claims": [claim]}))
    (node.dir / "plugins_registry").mkdir(exist_ok=True)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(node.dir / "plugins_registry/gpu.nvidia.com-reg.sock"))
        other.listen()
        checks = selftest(node, env={"NDP_API": "dra"})
        assert results(checks, "kernel") == ["passed", "skipped"] and "claim team/train" in checks["GPU 1 kernel"]
        assert "another GPU plugin runs" in selftest(node, "--change=0", status=1)["change"]
    assert len(list((node.dir / "plugins_registry").iterdir())) == 1


def test_a_dry_run_changes_nothing(node):
    node.up("dgx-h100", "--gpus", "2")
    checks = selftest(node, "--change", node.uuid(1), "--dry-run")
    assert results(checks, "GPU 1 ") == ["planned"] * 3 and "--gpu-reset" in checks["GPU 1 reset"]
    assert not node.calls().get("nvmlDeviceSetMigMode")
    assert "no GPU '2'" in selftest(node, "--change=2", status=1)["change"]
    for wrong in ["--dry-run", "--timeout=0", "--output=xml"]:
        assert start(node, wrong).wait(LIMIT_S) == 2
    for flag in ["--change", "--record"]:
        assert start(node, flag, "").wait(LIMIT_S) == 2


def test_a_directory_is_not_taken_for_the_socket_of_the_kubelet(node):
    """In its parent, the selftest would find no plugin and no pod."""
    node.up("pcie-t4", "--gpus", "1")
    done = subprocess.run([BIN / "ndp", "selftest", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}",
                           f"--kubelet-socket={node.dir}"], capture_output=True, text=True, check=False)
    assert done.returncode != 0 and "--kubelet-socket" in done.stderr and not node.calls()


@pytest.mark.parametrize(("profile", "devices"), [
    pytest.param("dgx-a100", "", marks=needs_root), pytest.param("dgx-h100", "1g.10gb,2g.20gb", marks=needs_root),
    ("pcie-t4", "")])
def test_a_change_resets_and_restores_one_gpu(node, profile, devices):
    node.up(profile, "--gpus", "3")
    if devices:
        node.partition(2, "7g.80gb")
        node.partition(1, devices)
    # Only a reset ends this.
    node.sim("set --remap-pending 1 --remap-failure 0")
    before = mig(node)
    checks = selftest(node, "--change=1")
    assert "skipped" not in results(checks, "GPU"), checks
    assert not results(checks, "memory")
    assert "still wrong" not in checks["GPU 1 reset"] and results(checks, "kernel")
    if profile != "pcie-t4":
        # The simulator gives other UUIDs to the devices that it has made itself.
        assert ("0 of 2" if devices else "4 of 4") + " devices have their UUID again" in checks["GPU 1 MIG UUIDs"]
    assert mig(node) == before
    after = selftest(node)
    assert "remap" in after["GPU 0"] and "remap" not in after["GPU 1"]
    assert ("GPU 1 kernel" in after) == (not devices)


@needs_root
@pytest.mark.parametrize("trouble", ["interrupt", "reset fails"])
def test_a_change_that_goes_wrong_still_restores(node, trouble):
    node.up("dgx-h100", "--gpus", "1")
    smi = node.root / "usr/bin/nvidia-smi"
    if trouble == "reset fails":
        smi.write_text(smi.read_text().replace("\n", '\n[ "$3" != --gpu-reset ] || { echo no way; exit 3; }\n', 1))
    process = start(node, "-o", "json", "--change=0")
    if trouble == "interrupt":
        eventually(lambda: mig(node)[0], "the GPU is divided", 5 * LIMIT_S, pause=0.1)
        process.send_signal(signal.SIGINT)
    checks = finish(node, process, 1)
    assert "interrupted" in checks["selftest"] if trouble == "interrupt" else "no way" in checks["GPU 0 reset"]
    assert checks["GPU 0 restore"].startswith("passed: it has MIG mode off") and mig(node) == [[]]


def test_it_takes_the_driver_root_that_is_set_in_the_running_plugin(node):
    node.up("gke")
    (node.root / "home/kubernetes/bin/nvidia").rename(node.root / "own")
    node.start_kubelet()
    command = [BIN / "ndp", "selftest", f"--host-root={node.root}",
               f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"]

    def finds_the_driver():
        return "passed   driver: version" in subprocess.run(command, capture_output=True, text=True, check=False).stdout

    assert not finds_the_driver()
    plugin = node.start_plugin("--driver-root=/own")
    eventually(lambda: plugin.status()["resources"], "the plugin has its GPUs")
    assert finds_the_driver()
