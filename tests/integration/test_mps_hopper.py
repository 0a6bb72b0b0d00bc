"""On Hopper, cuBLAS can compute wrong results under a compute limit of MPS, so there is none by default."""

import contextlib
import fcntl
import os

import pytest

from support.sim.last_release import last_release, with_last_release
from support.sim.mps import Mps
from support.sim.node import GPU, eventually, quick
from support.sim.node_kinds import KINDS
from support.sim.pods import APIS, Instance, edits_of

H100 = 'name: NVIDIA H100 PCIe, memoryMiB: 81559, computeCapability: "9.0"'
A100 = 'name: NVIDIA A100 80GB PCIe, memoryMiB: 81920, computeCapability: "8.0"'


@pytest.fixture
def daemon(node):
    with contextlib.closing(Mps(node)) as made:
        yield made


def up(node, *models):
    gpus = "".join(f'- {{{model}, pci: ["0{number + 1}:00"]}}\n' for number, model in enumerate(models))
    (node.dir / "profile.yaml").write_text(f'driver: 580.178.04\ncuda: "13.0"\ngpus:\n{gpus}')
    node.up(str(node.dir / "profile.yaml"))
    KINDS["kubeadm without the toolkit"].install(node.root)


def config(replicas=3, one_share=True, **entry):
    return quick() | {"sharing": {"mps": {"failRequestsGreaterThanOne": one_share,
                                          "resources": [{"name": GPU, "replicas": replicas, **entry}]}}}


def serve(daemon, api, settings, devices):
    ndp = Instance(daemon.node, api, "--device-list-strategy=auto", *daemon.plugin_args, config=settings)
    return ndp.serve(devices)


def applied(daemon):
    return float(daemon.ask("get_default_active_thread_percentage"))


def shown(plugin):
    """The limits of the GPUs. The status and the metrics must agree."""
    gpus = plugin.status()["gpus"]
    limits = [gpu["sharing"][0]["computePercent"] for gpu in gpus]
    ratios = [plugin.metric("ndp_mps_compute_limit_ratio", gpu=gpu["uuid"], resource=GPU) for gpu in gpus]
    assert [round(ratio * 100) for ratio in ratios] == limits
    return limits


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize(("models", "entry", "limit", "warns"), [
    ([H100], {}, 100, False), ([H100] * 8, {}, 100, False), ([H100, A100], {}, 100, False),
    ([A100, H100], {}, 100, False), ([H100], {"computeLimit": 100}, 100, False),
    ([H100], {"computeLimit": 40}, 40, True), ([A100], {}, 33, False), ([A100], {"computeLimit": 40}, 40, False)])
def test_the_limit_of_the_daemon(node, daemon, api, models, entry, limit, warns):
    up(node, *models)
    node.write_config(config(**entry))
    daemon.start()
    plugin = serve(daemon, api, config(**entry), 3 * len(models)).plugin
    assert (applied(daemon), shown(plugin)) == (limit, [limit] * len(models))
    assert daemon.ask("get_default_device_pinned_mem_limit 0") == "26G"
    assert [each["reason"] for each in plugin.conditions("wrong results", blocks=False)] == ["ConfigWarning"] * warns
    assert plugin.get("/readyz")[0] == 200


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize(("model", "of_daemon", "of_two"), [(H100, 100, 100), (A100, 99, 66)])
def test_a_container_with_several_shares(node, daemon, api, model, of_daemon, of_two):
    up(node, model)
    node.write_config(config(one_share=False))
    daemon.start()
    ndp = serve(daemon, api, config(one_share=False), 3)
    env = edits_of(node, ndp.admit("pod", "gpu-0-share-0", "gpu-0-share-1"))["env"]
    assert f"CUDA_MPS_ACTIVE_THREAD_PERCENTAGE={of_two}" in env and applied(daemon) == of_daemon


def test_the_status_has_the_limit_that_the_daemon_reports(node, daemon):
    up(node, H100)
    wrapper = node.dir / "nvidia-cuda-mps-control"
    program = node.root / "usr/bin" / wrapper.name
    wrapper.write_text(f'#!/bin/sh\n[ $# = 0 ] || exec {program} "$@"\n'
                       f"grep -v set_default_active_thread_percentage | {program}\n")
    wrapper.chmod(0o755)
    daemon.env["PATH"] = f"{node.dir}:{os.environ['PATH']}"
    node.write_config(config(computeLimit=40))
    daemon.start()
    plugin = serve(daemon, APIS[0], config(computeLimit=40), 3).plugin
    node.write_config(config())
    eventually(lambda: plugin.conditions(reason="MpsLimitRefused") and not plugin.conditions(reason="ConfigWarning"),
               "both programs have the new file")
    assert shown(plugin) == [40]


def check_unsafe(plugin, limit):
    (condition,) = eventually(lambda: plugin.conditions(reason="MpsUnsafeLimit"), "the old MPS pod is reported")
    assert f"{limit} %" in condition["message"] and "delete the node's MPS pod" in condition["nextStep"]
    assert not condition["blocks"] and shown(plugin) == [limit] and plugin.get("/readyz")[0] == 200


def check_safe(plugin, daemon):
    eventually(lambda: applied(daemon) == 100 and not plugin.conditions(reason="MpsUnsafeLimit"), "it has no limit")
    eventually(lambda: shown(plugin) == [100], "the status says so")


@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize("whose", ["0.14", "NVIDIA"])
def test_an_old_mps_pod_is_reported_until_it_is_replaced(node, daemon, api, whose):
    up(node, H100)
    files = daemon.root / GPU
    files.mkdir(parents=True)
    with (daemon.root / ".lock").open("w") as lock:
        if whose == "0.14":
            fcntl.flock(lock, fcntl.LOCK_EX)
            (files / ".status").write_text("")
        (files / ".started").write_text(f"{node.uuid(0)}\n" if whose == "0.14" else "")
        plugin = serve(daemon, api, config(), 3).plugin
        check_unsafe(plugin, 33)
        assert "33% compute each" in node.ndp("status")
    daemon.start()
    eventually(lambda: "computeLimit" in (files / ".status").read_text() and daemon.served(), "the new pod serves")
    check_safe(plugin, daemon)


@with_last_release
@pytest.mark.parametrize("api", APIS)
@pytest.mark.parametrize(("one_share", "limit"), [(True, 33), (False, 99)])
def test_the_mps_pod_of_the_last_release(node, daemon, api, one_share, limit):
    """It keeps its limit after the upgrade, and obeys `computeLimit: 100`."""
    up(node, H100)
    node.write_config(config(one_share=one_share))
    with last_release(["sim.mps"]):
        daemon.start()
    plugin = serve(daemon, api, config(one_share=one_share), 3).plugin
    assert applied(daemon) == limit
    check_unsafe(plugin, limit)
    node.write_config(config(one_share=one_share, computeLimit=100))
    check_safe(plugin, daemon)
