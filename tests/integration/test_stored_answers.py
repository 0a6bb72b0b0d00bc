"""After a reboot the kubelet uses old answers to Allocate. A pod whose answer no longer fits must be rejected."""

import json
import shutil

import pytest

from support.sim.node import GPU, eventually
from support.sim.service import start_service

MIG = "nvidia.com/mig-7g.80gb"
MOUNTS = "--device-list-strategy=driver-mounts"
INDEX = "--device-id-strategy=index"
SHARED = {"flags": {"migStrategy": "mixed"}, "sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2}]}}}


def boot(node, *args, order=(), resources=(GPU,), config=None):
    """Starts a new plugin on the rebooted machine. The kubelet keeps its checkpoint."""
    for plugin in node.plugins[-1:]:
        plugin.kill()
        for resource in resources:
            node.wait_for(resource, endpoints=0)
    shutil.rmtree(node.dir / "cdi", ignore_errors=True)
    node.sim("boot", *order)
    lists = {resource: len(node.lists(resource)) for resource in resources}
    plugin = node.start_plugin(*args, config=config)
    eventually(lambda: all(len(node.lists(name)) > count for name, count in lists.items()), "the first lists")
    return plugin


def admitted(node, pod, resource=GPU):
    return node.ask("allocate", resource=resource, count=1, pod=pod)["ok"]


@pytest.mark.parametrize(("strategy", "more", "new_driver", "new_order"), [
    *((strategy, more, True, not more)
      for strategy in ["envvar", "volume-mounts", "cdi-mounts", "cdi-cri", "cdi-annotations"]
      for more in [[], [INDEX]]),
    ("envvar", ["--pass-device-specs"], True, False),
    ("driver-mounts", [], False, False),
    ("driver-mounts", [INDEX], False, False),
])
def test_which_pods_survive(node, strategy, more, new_driver, new_order):
    """The table in docs/reference/service.md, for a share and a MIG device."""
    node.up("dgx-h100", "--gpus", "2")
    node.partition(1, "7g.80gb")
    node.start_kubelet()

    def survivors(pod, *order):
        boot(node, f"--device-list-strategy={strategy}", *more, order=order, resources=(GPU, MIG), config=SHARED)
        return [admitted(node, pod, resource) for resource in (GPU, MIG)]

    assert survivors("old") == [True, True]
    assert survivors("old", "--order", "1,0") == [new_order] * 2
    assert survivors("old", "--order", "1,0") == [True, True], "all is as it was"
    node.plugins[-1].kill()
    node.sim("driver upgrade", "--version", "575.57.08")
    assert survivors("old") == [new_driver] * 2


@pytest.mark.parametrize("gone", ["/dev/nvidia-modeset", "nvoptix.bin", "no CDI file"])
def test_a_pod_is_rejected_for_what_is_gone_and_its_gpu_is_free_again(node, gone):
    node.up("dgx-h100", "--gpus", "1")
    node.start_kubelet()
    boot(node, "--device-list-strategy=cdi-cri" if gone == "no CDI file" else MOUNTS)
    node.allocate(1, pod="old")
    if gone == "nvoptix.bin":
        (node.root / "usr/share/nvidia/nvoptix.bin").unlink()
    elif gone.startswith("/dev"):
        node.remove_device(gone)
    # The plugin writes the entries that pods hold, if it can.
    plugin = boot(node, MOUNTS, "--cdi-spec-dir=/dev/null/cdi")
    assert not admitted(node, "old")
    assert plugin.conditions(gone, reason="OutdatedAllocation", gpu=node.uuid(0))
    node.do("release", pod="old", keep_checkpoint=True)
    node.wait_for(allocatable=1)
    assert not plugin.conditions(reason="OutdatedAllocation")


def test_an_answer_of_another_strategy_is_good_while_it_works(node):
    node.up("dgx-h100", "--gpus", "3")
    node.start_kubelet()
    pods = [MOUNTS, INDEX, "--device-list-strategy=cdi-cri"]
    for option in pods:
        boot(node, option)
        node.allocate(1, pod=option)
    assert all(admitted(node, pod) for pod in pods)
    node.sim("driver upgrade", "--version", "575.57.08")
    plugin = boot(node, pods[-1])
    assert [admitted(node, pod) for pod in pods] == [False, True, True]
    assert plugin.conditions("now has 575.57.08", reason="OutdatedAllocation", pods=[MOUNTS])


@pytest.mark.parametrize("rebooted", [False, True])
def test_the_service_has_an_old_mps_pod_rejected_only_if_its_pipe_directory_is_gone(node, rebooted):
    node.up("dgx-h100", "--gpus", "1")
    node.start_kubelet()
    root = node.root / "run/nvidia/mps"
    (root / GPU / "pipe").mkdir(parents=True)
    (root / GPU / ".started").touch()
    boot(node, MOUNTS, "--mps-root=/run/nvidia/mps", f"--mps-root-ctr-path={root}",
         config={"sharing": {"mps": SHARED["sharing"]["timeSlicing"]}})
    node.wait_for(allocatable=2)
    node.allocate(1, pod="old")
    node.plugins[-1].stop()
    if rebooted:
        shutil.rmtree(root)
    (node.dir / "service.yaml").write_text(json.dumps(SHARED))
    service = start_service(node)
    eventually(lambda: service.conditions("old", reason="OutdatedAllocation" if rebooted else "MixedSharing"),
               "the pod is named")
    node.wait_for(capacity=2, allocatable=0 if rebooted else 2)
