"""`kubectl ndp why` knows each message that the troubleshooting guide quotes from a pod, and links to its section."""

import re

import pytest

from support import ROOT

SHIM = "failed to create containerd task: failed to create shim task: OCI runtime create failed: "
INIT = SHIM + "runc create failed: unable to start container process: error during container init: "
LEGACY = INIT + "error running prestart hook #0: exit status 1, stdout: , stderr: nvidia-container-cli: "
MODIFY = SHIM + "could not apply required modification to OCI specification: error modifying OCI spec: "
UNRESOLVABLE = MODIFY + "failed to inject CDI devices: unresolvable CDI devices "
GENERATE = MODIFY + ('failed to create the automatic CDI modifier: failed to generate CDI spec for mode "auto": '
                     "failed to construct device spec generators: ")
SPEC = 'failed to generate container "8f3a" spec: failed to generate spec: '
ALLOCATE = "Pod was rejected: Allocate failed due to "
TORCH = "RuntimeError: Unexpected error from cudaGetDeviceCount(). Error "

# Where a pod shows the message, the whole line, and words of the next step.
LINES = [
    ("scheduler", "0/1 nodes are available: 1 Insufficient nvidia.com/gpu.", "wait until other pods terminate"),
    ("scheduler", 'running "DynamicResources" filter plugin: node n1: timed out trying to allocate devices',
     "delays all other pods"),
    ("UnexpectedAdmissionError", ALLOCATE + "no healthy devices present; cannot allocate unhealthy devices "
     "nvidia.com/gpu, which is unexpected", "recreate it"),
    ("UnexpectedAdmissionError", ALLOCATE + "rpc error: code = Unavailable desc = error reading from server: EOF, "
     "which is unexpected", "recreate it"),
    ("OutOfnvidia.com/gpu", "Pod was rejected: Node didn't have enough resource: nvidia.com/gpu, requested: 1, "
     "used: 0, capacity: 0", "recreate it"),
    ("FailedPrepareDynamicResources", "Failed to prepare dynamic resources: prepare dynamic resources: DRA driver "
     "gpu.nvidia.com is not registered", "check that the plugin runs"),
    ("StartError", UNRESOLVABLE + "nvidia.com/gpu=GPU-e78e68c0: unknown", "deviceIDStrategy=index"),
    ("StartError", UNRESOLVABLE + "runtime.nvidia.com/gpu=GPU-e78e68c0: unknown", "nvidia-smi -L"),
    ("StartError", UNRESOLVABLE + "runtime.nvidia.com/gpu=tegra: unknown", "deviceIDStrategy=index"),
    ("StartError", UNRESOLVABLE + "management.nvidia.com/gpu=GPU-e78e68c0", "deviceListStrategy=cdi-mounts"),
    ("CreateContainerError", "CDI device injection failed: unresolvable CDI devices k8s.gpu.nvidia.com/claim=1f-gpu-1",
     "cdi.specDir"),
    ("StartError", GENERATE + "failed to initialize NVML: Driver Not Loaded", "module for the new kernel"),
    ("ndp:StartError", GENERATE + "failed to initialize NVML: Driver Not Loaded", "module for the new kernel"),
    ("ndp:StartError", GENERATE + "failed to initialize NVML: ERROR_LIBRARY_NOT_FOUND", "install the driver"),
    ("StartError", GENERATE + "failed to get device handle from UUID: Not Found", "lists all GPUs, recreate"),
    ("ndp:StartError", GENERATE + "failed to get device handle from UUID: Unknown Error", "devicePlugin.env"),
    ("StartError", GENERATE + "failed to initialize NVML: Driver/library version mismatch", "drain and reboot"),
    ("StartError", GENERATE + "failed to create discoverer for WSL driver: no driver store paths found", "nvidia-smi"),
    ("FailedCreatePodSandBox", "Failed to create pod sandbox: rpc error: code = Unknown desc = failed to get sandbox "
     'runtime: no runtime for "nvidia" is configured', "install that runtime"),
    ("StartError", INIT + "error running hook #0: fork/exec /usr/bin/nvidia-ctk: no such file or directory",
     "reinstall the toolkit"),
    ("StartError", LEGACY + "detection error: nvml error: gpu is lost: unknown", "drain and reboot"),
    ("StartError", LEGACY + "requirement error: unsatisfied condition: cuda>=12.8, please update your driver to a "
     "newer version, or use an earlier cuda container: unknown", "older CUDA"),
    ("StartError", LEGACY + "ldcache error: process /sbin/ldconfig terminated with signal 9", "update the toolkit"),
    ("StartError", LEGACY + "initialization error: nvml error: insufficient permissions: unknown", "config.toml"),
    ("StartError", INIT + 'error mounting "/run/nvidia-persistenced/socket" to rootfs at '
     '"/run/nvidia-persistenced/socket": no such file or directory: unknown', "start nvidia-persistenced"),
    ("CreateContainerError", SPEC + "not a device node", "nvidiaDevRoot"),
    ("CreateContainerError", SPEC + "lstat /dev/nvidia0: no such file or directory", "nvidiaDevRoot"),
    ("StartError", LEGACY + "mount error: failed to create link /usr/lib64/libcuda.so.1: device or resource busy",
     "remove NVIDIA_VISIBLE_DEVICES"),
    ("StartError", INIT + 'error mounting "/var/run/cdi/ndp/profile" to rootfs at '
     '"/etc/nvidia/nvidia-application-profiles-rc.d/20-ndp.conf": read-only file system', "subPath"),
    ("StartError", INIT + 'error mounting "/var/run/cdi/ndp/libraries" to rootfs at '
     '"/etc/ld.so.conf.d/00-container-driver.conf": read-only file system', "subPath"),
    ("StartError", INIT + "failed to fulfil mount request: failed to set MOUNT_ATTR_IDMAP on /dev/null: invalid "
     "argument (maybe the filesystem used doesn't support idmap mounts on this kernel?)", "deviceListStrategy=auto"),
    ("SandboxChanged", "Pod sandbox changed, it will be killed and re-created.", "the events above"),
    ("ndp:SandboxChanged", "Pod sandbox changed, it will be killed and re-created.", "the events above"),
    ("ndp:ErrImagePull", 'failed to pull and unpack image "registry.example/ndp:1": not found', "describe pod"),
    ("ndp:ImagePullBackOff", 'Back-off pulling image "registry.example/ndp:1"', "describe pod"),
    ("ndp:CreateContainerError", SPEC + 'path "/" is mounted on "/" but it is not a shared or slave mount',
     "--make-rshared"),
    ("Error", "Failed to initialize NVML: Unknown Error", "compatWithCPUManager"),
    ("Error", "Failed to initialize NVML: Insufficient Permissions", "supplementalGroups"),
    ("Error", "pynvml.NVMLError_NoPermission: Insufficient Permissions", "if the pod has a MIG device"),
    ("Error", "pynvml.NVMLError_DriverNotLoaded: Driver Not Loaded", "kernel module"),
    ("Error", "Failed to initialize NVML: Driver/library version mismatch", "drain and reboot"),
    ("Error", "Could not load dynamic library 'libcuda.so.1'; dlerror: /usr/lib/x86_64-linux-gnu/libcuda.so.1: file "
     "too short", "check the size"),
    ("Error", "ImportError: libcuda.so.1: cannot open shared object file: No such file or directory", "n1 doctor"),
    ("StartError", INIT + 'exec: "nvidia-smi": executable file not found in $PATH: unknown', "n1 doctor"),
    ("Error", "CUDA error 35: CUDA driver version is insufficient for CUDA runtime version", "update the driver"),
    ("Error", TORCH + "3: initialization error", "n1 selftest"),
    ("Error", "RuntimeError: CUDA error: uncorrectable NVLink error detected during the execution", "degraded GPU"),
    ("Error", TORCH + "46: CUDA-capable device(s) is/are busy or unavailable", "compute-mode"),
    ("Error", TORCH + "100: no CUDA-capable device is detected", "CUDA_VISIBLE_DEVICES"),
    ("Error", "RuntimeError: CUDA error: no kernel image is available for execution on the device", "capability"),
    ("Error", TORCH + "221: PTX JIT compiler library not found", "install that library"),
    ("Error", TORCH + "802: system not yet initialized", "fabricmanager"),
    ("Error", TORCH + "803: system has unsupported display driver / cuda driver combination", "LD_LIBRARY_PATH"),
    ("Error", TORCH + "804: forward compatibility was attempted on non supported HW", "reboot"),
    ("Error", "RuntimeError: CUDA error: unknown error", "nvidia-modprobe"),
    ("Error", TORCH + "205: mapping of buffer object failed", "/dev/shm"),
    ("Error", "misc/shmutils.cc:72 NCCL WARN Error: failed to extend /dev/shm/nccl-a1 to 9637892 bytes, error: No "
     "space left on device (28)", "medium: Memory"),
    ("Error", "transport/nvls.cc:254 NCCL WARN Cuda failure 401 'the operation cannot be performed in the present "
     "state'", "NCCL_NVLS_ENABLE"),
    ("Error", "ImportError: /opt/torch/lib/libtorch_cuda.so: undefined symbol: ncclCommRegister", "LD_LIBRARY_PATH"),
    ("Error", "[h264_nvenc @ 0x55d0] Cannot load libnvidia-encode.so.1", "video"),
    ("Error", "[h264_nvenc @ 0x55d0] OpenEncodeSessionEx failed: unsupported device (2): (no details)", "branch"),
    ("Error", "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 20.00 MiB.", "reduce the GPU memory"),
]
# What else the guide's headings and the first columns of its tables have in code font.
NOT_FROM_A_POD = {
    # Commands, settings and files.
    "kubectl ndp", "hostUsers: false", "CUDA_VISIBLE_DEVICES", "/dev/nvidiactl", "NVIDIA_VISIBLE_DEVICES=void",
    "nvidia.com/gpu", "nvidia_drm", "DESIRED",
    # States without a message.
    "Terminating", "CrashLoopBackOff", "ContainerCreating", "Init", "wait-for-operator",
    # Messages of ndp and of the kernel.
    "MIG mode is on for GPU 0, and it has no MIG devices", "GpuMissing", "No node has a GPU label",
    "NVIDIA's driver was not found on this node", "in this container", "cannot watch the node's labels",
    "Failed pods of the device plugin", "the changed configuration waits until the driver is available",
    "configuration warning: unknown key", "GPU has fallen off the bus", "GpuLost", "XID 119: GSP RPC timeout",
    "a driver call for this GPU has timed out", "GpuHangs", "GpuEvictionSkipped", "RepeatedFaults"}


def quotes_of_guide():
    """Each quoted message, with the anchors of the sections that quote it."""
    quotes = {}
    for section in (ROOT / "docs/troubleshooting.md").read_text().split("\n### ")[1:]:
        heading = section.partition("\n")[0]
        cells = re.findall(r"^\| (.*?) \|", section, re.MULTILINE)
        for quote in set(re.findall(r"`(.+?)`", " ".join([heading, *cells]))) - NOT_FROM_A_POD:
            quotes.setdefault(quote, set()).add(re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-"))
    return quotes


QUOTES = quotes_of_guide()


def why(fleet, where, message, code=1, times=5, **more):
    """The answer without its next step, and that step. `where`: a reason, after `ndp:` for the plugin's own pod."""
    own, _, reason = where.rpartition(":")
    name = "nvidia-device-plugin-ctr" if own else "c"
    ended = {"reason": "Error", "exitCode": code, "startedAt": "2026-01-01T00:20:00Z"}
    status = {"containerStatuses": [
        {"name": name, "state": {"waiting": {"reason": "CrashLoopBackOff"}}, "lastState": {"terminated": ended}}]}
    if reason == "scheduler":
        status = {"phase": "Pending", "conditions": [{"type": "PodScheduled", "message": message}]}
    elif reason.startswith(("Unexpected", "OutOf")):
        status = {"phase": "Failed", "reason": reason, "message": message}
    elif reason.startswith("Failed"):
        status = {"phase": "Pending"}
    elif "Image" in reason or reason == "CreateContainerError":
        status["containerStatuses"][0]["state"] = {"waiting": {"reason": reason, "message": message}}
    elif reason != "SandboxChanged":
        ended |= {"reason": reason, "message": message}
    fleet.add_node("n1", 1, 1)
    fleet.add_pod("ml/other", "n1")
    fleet.add_pod("ml/p", "" if reason == "scheduler" else "n1", gpus=0 if own else 1, **status)
    spec = fleet.api.objects["/api/v1/namespaces/ml/pods/p"]["spec"]
    spec |= {"restartPolicy": "Always", **more} | ({"hostUsers": False} if "IDMAP" in message else {})
    spec["containers"][0]["name"] = name
    if reason.startswith(("Failed", "Sandbox")):
        fleet.api.put("/api/v1/namespaces/ml/events/e", reason=reason, message=message, count=times,
                      lastTimestamp="2026-01-01T00:30:00Z",
                      involvedObject={"kind": "Pod", "name": "p", "uid": "uid-p"})
    return " ".join(fleet.run("why", "ml/p").split()).rsplit("Next step: ", 1)


@pytest.mark.parametrize("quote", sorted(QUOTES))
def test_a_quoted_message_leads_to_its_section(fleet, quote):
    lines = [(where, line) for where, line, _ in LINES if quote in f"{where} {line}"]
    assert lines, "add a whole line with this message to LINES, or the quote to NOT_FROM_A_POD"
    answers = (why(fleet, *each, code=0 if "Sandbox" in each[0] else 1)[0] for each in lines)
    assert any(set(re.findall(r"docs/troubleshooting.md#([\w-]+)", said)) & QUOTES[quote] for said in answers)


@pytest.mark.parametrize(("where", "line", "step"), LINES, ids=lambda it: it[-24:])
def test_a_whole_line_gets_its_step_and_a_link(fleet, where, line, step):
    said, given = why(fleet, where, line, code=0 if "Sandbox" in where else 1)
    assert step in given and "docs/troubleshooting.md#" in said


@pytest.mark.parametrize(("where", "line", "step"), [
    ("ContainerCannotRun", LEGACY + "device error: unknown device id: GPU-3187374f", "lists all GPUs, recreate"),
    ("StartError", LEGACY + "initialization error: load library failed: libnvidia-ml.so.1: cannot open shared object "
     "file: no such file or directory: unknown", "`root` in the toolkit's"),
    ("StartError", LEGACY + "mount error: file creation failed: /rootfs/run/nvidia-persistenced/socket: no such device "
     "or address: unknown", "only the subdirectory"),
    ("FailedCreatePodSandBox", SHIM + "unable to retrieve OCI runtime error: fork/exec "
     "/usr/bin/nvidia-container-runtime: no such file or directory: unknown", "reinstall NVIDIA's container toolkit"),
], ids=lambda it: it[-24:])
def test_further_errors_of_nvidias_runtime(fleet, where, line, step):
    assert step.replace("`", "") in why(fleet, where, line)[1].replace("`", "")


def test_a_generated_device_has_no_file(fleet):
    step = why(fleet, "StartError", UNRESOLVABLE + "runtime.nvidia.com/gpu=all")[1]
    assert "deviceIDStrategy" not in step and "cdi generate" not in step and "nvidia-smi" in step


@pytest.mark.parametrize(("where", "line"), [
    ("Error", "ImportError: /opt/lib/libssl.so.3: file too short"),
    ("Error", "googleapi: Error 403: Insufficient Permissions"),
    ("Error", "WARNING: pynvml: Insufficient Permissions, so no metrics\nKeyError: 'model'"),
    ("Error", "NVML initialized\nthe upload has failed: Unknown Error"),
    ("Error", "storage driver not loaded"),
    ("Error", GENERATE + "no driver store paths found"),
    ("StartError", INIT + 'error mounting "/data/nvidia" to rootfs at "/data": no such file or directory'),
    ("CreateContainerError", SPEC + 'path "/data" is mounted on "/" but it is not a shared or slave mount'),
], ids=lambda it: it[-24:])
def test_a_similar_message_is_not_taken_for_a_known_error(fleet, where, line):
    said, step = why(fleet, where, line)
    assert step.startswith("kubectl ") and "troubleshooting.md#" not in said


@pytest.mark.parametrize(("code", "times"), [(0, 5), (137, 2), (0, 1), (1, 5)])
def test_a_sandbox_that_keeps_changing_gets_a_hint_but_never_the_step(fleet, code, times):
    said, step = why(fleet, "SandboxChanged", "Pod sandbox changed", code, times)
    assert "Pod sandbox changed" in said and ("SystemdCgroup" in said) == (times > 1)
    usual = "kubectl logs" if code else "give it a command"
    assert step.startswith(f"if the events above do not explain it: {usual}")


def test_the_toolkits_commands_have_the_options_without_which_they_do_nothing(fleet):
    step = why(fleet, "FailedCreatePodSandBox", 'no runtime for "nvidia" is configured', runtimeClassName="nvidia")[1]
    assert "runtime configure --runtime=" in step
    assert "cdi generate --output=" in why(fleet, "StartError", UNRESOLVABLE + "nvidia.com/gpu=GPU-0")[1]
