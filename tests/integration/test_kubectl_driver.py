"""`kubectl ndp why` for pods whose GPU is healthy, but whose container cannot use it as it should."""

import pytest

from support.sim.node_kinds import KINDS
from support.sim.pods import Instance
from support.sim.runtime import stop_runtimes

LOST = "hook #0: nvidia-container-cli: detection error: nvml error: gpu is lost: unknown"
POD = "/api/v1/namespaces/ml/pods/train"


@pytest.fixture
def fleet(fleet):
    fleet.add_node("n1")
    fleet.add_plugin("n1", gpus=[{"index": i, "uuid": f"GPU-{i}"} for i in range(8)])
    fleet.add_pod("ml/train", "n1")
    return fleet


def why(fleet):
    return " ".join(fleet.run("why", "ml/train").split())


def test_a_privileged_pod_sees_other_gpus(fleet):
    assert "privileged" not in why(fleet)
    fleet.api.objects[POD]["spec"]["containers"][0]["securityContext"] = {"privileged": True}
    assert "NDP_VISIBLE_DEVICES" in why(fleet)


@pytest.mark.parametrize(("reason", "message", "step"), [
    ("Error", "CUDA driver version is insufficient for CUDA runtime version", "update the driver"),
    ("Error", "x" * 900 + " cudaGetDeviceCount(): Error 803: system has unsupported display driver", "/usr/local/ndp"),
    ("Error", "cudaGetDeviceCount(): Error 804: forward compatibility was attempted", "cdi-mounts"),
    ("Error", "curl: error 35", "Next step: kubectl logs -n ml train -c c"),
    ("StartError", "hook #0: failed to create link libcuda.so: device or resource busy", "remove NVIDIA_VISIBLE"),
    ("StartError", "error mounting /etc/nvidia/rc.d/20-ndp.conf: read-only file system", "subPath"),
    ("StartError", "unresolvable CDI devices management.nvidia.com/gpu=GPU-1", "deviceListStrategy=auto"),
    ("StartError", "unresolvable CDI devices nvidia.com/gpu=GPU-1", "deviceIDStrategy=index"),
    ("StartError", "unresolvable CDI devices k8s.device-plugin.nvidia.com/gpu=GPU-1", "cdi.specDir"),
    ("StartError", "failed to set MOUNT_ATTR_IDMAP on /dev/null", "deviceListStrategy=auto"),
    ("StartError", "error creating device nodes: mount /dev/nvidia0: no such file", "remove hostUsers"),
    ("StartError", "error executing hook `/usr/bin/nvidia-ctk` (exit code: 1)", "update crun"),
    ("StartError", "nvidia-container-cli: requirement error: unsatisfied condition: cuda>=12.8", "an older CUDA"),
    ("StartError", "nvidia-container-cli: requirement error: unsatisfied condition: brand=tesla", "NVIDIA_REQUIRE_"),
    ("StartError", LOST, "deviceListStrategy=auto in ndp's chart (also remove runtimeClassName and securityContext"),
], ids=lambda it: it[-20:])
@pytest.mark.parametrize("phase", ["Running", "Failed"])
def test_a_known_error_gets_its_remedy(fleet, phase, reason, message, step):
    fleet.add_pod("ml/train", "n1", phase=phase, containerStatuses=[
        {"name": "c", "state": {"terminated": {"reason": reason, "exitCode": 1, "message": message}}}])
    fleet.api.objects[POD]["spec"]["hostUsers"] = False
    assert step in why(fleet)


@pytest.mark.parametrize(("sees_node", "words"), [
    (True, ["may lack the driver", "ignores NVIDIA_VISIBLE_DEVICES"]),
    (False, ["could not check", "Not checked: NVIDIA's runtime", "devicePlugin.env.NVIDIA_DRIVER_ROOT=/opt/nvidia"])])
def test_a_hardened_toolkit_is_named_or_said_to_be_unchecked(fleet, node, sees_node, words):
    KINDS["GKE with Ubuntu"].up(node)
    KINDS["kubeadm with a hardened toolkit"].install(node.root)
    if not sees_node:
        stop_runtimes(node.root)
        (node.root / "etc/nvidia-container-runtime/config.toml").unlink()
    ndp = Instance(node, "device-plugin", "--driver-root=/opt/nvidia").serve(2)
    fleet.add_plugin("n1", gpus=[], deviceList=ndp.way())
    said = why(fleet)
    assert [each for each in words if each not in said] == []


@pytest.mark.parametrize(("name", "message", "step"), [
    ("nvidia-device-plugin-ctr", LOST, "devicePlugin.env.NVIDIA_VISIBLE_DEVICES=void"),
    ("mps-control-daemon-ctr", "error getting device handle for index '3': Unknown Error", "devicePlugin.env"),
    ("nvidia-device-plugin-ctr", "error executing hook `/usr/bin/nvidia-ctk` (exit code: 1)", "update crun"),
    ("nvidia-device-plugin-ctr", "something new", "something new"),
    ("web", LOST, "give its containers NVIDIA_VISIBLE_DEVICES=void"),
])
def test_the_error_of_the_runtime_comes_first_also_without_a_gpu(fleet, name, message, step):
    fleet.add_pod("ml/train", "n1", gpus=0, containerStatuses=[
        {"name": "agent", "state": {"terminated": {"reason": "Error", "exitCode": 1}}},
        {"name": name, "state": {"waiting": {"reason": "CreateContainerError", "message": message}}}])
    fleet.api.objects[POD]["spec"]["containers"][0]["name"] = name
    said = why(fleet)
    assert step in said and "limits" not in said


def test_ndps_own_pod_is_never_told_to_ask_for_a_gpu(fleet):
    fleet.add_pod("ml/train", "n1", gpus=0, phase="Pending")
    pod = fleet.api.objects[POD]
    pod["spec"] |= {"containers": [{"name": "nvidia-device-plugin-ctr"}], "runtimeClassName": "nvidia"}
    assert "needs no GPU" in why(fleet)
    fleet.api.put("/api/v1/namespaces/ml/events/e", reason="FailedCreatePodSandBox", type="Warning",
                  involvedObject={"kind": "Pod", "name": "train", "uid": pod["metadata"]["uid"]},
                  lastTimestamp="2026-01-01T00:00:00Z", message='no runtime for "nvidia" is configured')
    assert "remove runtimeClassName from ndp's values" in why(fleet)


@pytest.mark.parametrize(("strategy", "path", "hides"), [("mps", "/dev/shm/", True), ("mps", "/dev/shm/own", False),
                                                         ("time-slicing", "/dev/shm", False)])
@pytest.mark.parametrize(("phase", "state"), [
    ("Running", {"running": {}}), ("Running", {"terminated": {"reason": "Error", "exitCode": 1}}),
    ("Failed", {"terminated": {"reason": "Error", "exitCode": 1}})])
def test_a_volume_can_hide_the_shared_memory_of_mps(fleet, phase, state, strategy, path, hides):
    sharing = [{"resource": "nvidia.com/gpu", "strategy": strategy}]
    fleet.add_plugin("n1", gpus=[{"index": 0, "uuid": "GPU-0", "sharing": sharing}])
    fleet.add_pod("ml/train", "n1", phase=phase, containerStatuses=[{"name": "c", "state": state}])
    fleet.api.objects[POD]["spec"]["containers"][0]["volumeMounts"] = [{"name": "own", "mountPath": path}]
    assert ("volume own hides the /dev/shm of MPS" in why(fleet)) == hides


def test_a_running_pod_is_not_blamed_for_the_lost_gpu_beside_it(fleet):
    fleet.add_plugin("n1", gpus=[{"index": 0, "uuid": "GPU-0", "pods": ["ml/train"]}], conditions=[
        {"reason": "Xid79", "gpu": "GPU-1", "blocks": True, "cause": "fault", "message": "off the bus"},
        {"reason": "LegacyHookFails", "blocks": True, "cause": "transition", "message": "the hook fails",
         "nextStep": "cure"}])
    fleet.add_pod("ml/train", "n1", containerStatuses=[{"name": "c", "allocatedResourcesStatus": [
        {"name": "nvidia.com/gpu", "resources": [{"resourceID": "GPU-0", "health": "Unhealthy"}]}]}])
    said = why(fleet)
    assert "new pods cannot get it. Cause: the hook fails" in said and "delete" not in said
    assert "the hook fails. Next step: cure" in str(fleet.nodes()["n1"])


def test_a_pod_on_a_gpu_in_mig_mode_is_told(fleet):
    fleet.add_plugin("n1", gpus=[{"index": 0, "uuid": "GPU-0", "pods": ["ml/train"]}], conditions=[
        {"reason": "MigModeIgnored", "gpu": "GPU-0", "blocks": False, "message": "MIG mode is on",
         "nextStep": "turn it off"}])
    assert "it runs, but MIG mode is on" in why(fleet)


@pytest.mark.parametrize(("message", "step"), [
    ("NCCL WARN Error: failed to extend /dev/shm/nccl-a to 9 bytes", "medium: Memory"),
    ("transport/nvls.cc:1 NCCL WARN Cuda failure 999 'unknown error'", "reboot node n1"),
    ("NCCL: CUDA error 401", "reboot node n1"),
    ("ImportError: libtorch_cuda.so: undefined symbol: ncclCommRegister", "no-gke-files"),
    *((f"cuInit: CUDA_ERROR_NOT_INITIALIZED\n{error}: undefined symbol: ncclCommRegister", "no-gke-files")
      for error in ("ImportError", "OSError", "symbol lookup error")),
    ("NCCL INFO undefined symbol: ncclNetPlugin_v8\nCUDA error 802", "fabricmanager"),
    ("libtorch_cuda.so: undefined symbol: cudnnCreate", None),
    ("OpenEncodeSessionEx failed: unsupported device (2)", "driver branch"),
    ("cuInit: error 100", "CUDA_VISIBLE_DEVICES"), ("RuntimeError: No CUDA GPUs are available", "n1 doctor"),
    ("CUDA_ERROR_UNKNOWN", "nvidia-modprobe"), ("CUDA-capable device(s) is/are busy or unavailable", "compute-mode"),
    ("CUDA error 221", "install that library"), ("CUDA error 802", "fabricmanager"), ("CUDA error 805", "n1 status"),
    ("CUDA error 205", "/dev/shm"), ("CUDA error 804", "reboot the node"),
    ("cudaGetDeviceCount returned 802\n-> system not yet initialized", "fabricmanager"),
    ("CUDA failed:\nforward compatibility was attempted on non supported HW", "reboot the node"),
    ("nvls.cc:1 NCCL WARN Cuda failure 'uncorrectable NVLink error detected'", "the job's nodes"),
    ("CUDA_ERROR_NVLINK_UNCORRECTABLE", "the job's nodes"), ("cuda:0 has a mean error 3.2", None),
    ("RuntimeError: CUDA driver initialization failed, you might not have a CUDA gpu.", "n1 selftest"),
    ("RuntimeError: CUDA error: initialization error", "n1 selftest"),
    ("CUDA initialization error: out of memory", "reduce the GPU memory"),
    ("device cuda:0\nvalidation error 46.2", None), ("search on cuda:0 returned 100 results", None),
    ("cuda: error 1000", None), ("cuda: error 350", None), ("nvidia/cuda: HTTP error 401", None),
    ("unresolvable CDI devices nvidia.com/gpu=0", None)])
def test_a_crashing_container_gets_a_likely_cause_and_its_own_log(fleet, message, step):
    fleet.add_pod("ml/train", "n1", phase="Pending", initContainerStatuses=[
        {"name": "warm", "state": {"waiting": {"reason": "CrashLoopBackOff"}},
         "lastState": {"terminated": {"reason": "Error", "exitCode": 1, "message": message}}}])
    said = why(fleet)
    assert "kubectl logs -n ml train -c warm --previous" in said
    assert ("Likely cause" in said) == bool(step) and (step or "") in said.partition("Next step")[2]


def test_a_pod_can_use_gpus_through_its_runtime_class_alone(fleet):
    fleet.add_pod("ml/train", "n1", gpus=0)
    fleet.api.objects[POD]["spec"]["runtimeClassName"] = "nvidia"
    assert "may still give it the node's GPUs" in why(fleet)


@pytest.mark.parametrize("name", ["NVIDIA_VISIBLE_DEVICES", "NVIDIA_IMEX_CHANNELS", "NVIDIA_GDRCOPY"])
def test_cdi_mounts_ignores_the_variables_of_a_pod(fleet, name):
    fleet.add_plugin("n1", gpus=[], deviceList={"strategy": "cdi-mounts"})
    fleet.api.objects[POD]["spec"]["containers"][0]["env"] = [{"name": name, "value": "0"}]
    assert f"sets {name}, which cdi-mounts ignores" in why(fleet)
