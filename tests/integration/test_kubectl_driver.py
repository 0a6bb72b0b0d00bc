"""`kubectl ndp why` for pods whose GPU is healthy, but whose container cannot use it as it should."""

import pytest

from support.sim.node_kinds import KINDS
from support.sim.pods import Instance
from support.sim.runtime import stop_runtimes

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
    ("Error", "curl: error 35", "kubectl logs"),
    ("StartError", "hook #0: failed to create link libcuda.so: device or resource busy", "remove NVIDIA_VISIBLE"),
    ("StartError", "error mounting /etc/nvidia/rc.d/20-ndp.conf: read-only file system", "subPath"),
    ("StartError", "unresolvable CDI devices management.nvidia.com/gpu=GPU-1", "deviceListStrategy=auto"),
    ("StartError", "failed to set MOUNT_ATTR_IDMAP on /dev/null", "deviceListStrategy=auto"),
    ("StartError", "error creating device nodes: mount /dev/nvidia0: no such file", "remove hostUsers"),
    ("StartError", "error executing hook `/usr/bin/nvidia-ctk` (exit code: 1)", "update crun"),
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
