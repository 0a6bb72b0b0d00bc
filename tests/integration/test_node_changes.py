"""A working node stays working while its runtime, toolkit, settings and ndp's pods change."""

import dataclasses
import subprocess

import pytest

from support.sim.node import BIN, GPU, eventually, signal
from support.sim.node_kinds import (
    CDI,
    CONFIG,
    CONTAINERD,
    HARDENED,
    HOOKS,
    KINDS,
    NEW,
    TOOLKIT,
    TOOLKIT_CONFIG,
    containerd,
    put,
)
from support.sim.pods import APIS, Instance, can_start, edits_of, has_limit
from support.sim.runtime import RUNTIMES, stop_runtimes

PLAIN = KINDS["kubeadm without the toolkit"]
HOOK = {"usr/bin/nvidia-ctk": HOOKS + " apply-cuda-memory-limits"}
SHARES = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2, "memoryLimit": "3Gi"}]}}}
AUTO = "--device-list-strategy=auto"
each_api = pytest.mark.parametrize("api", APIS)


def with_limits(node, api):
    dataclasses.replace(PLAIN, files=NEW | TOOLKIT | HOOK).up(node)
    node.sim("driver upgrade", "--version", "615.20.01")
    return Instance(node, api, AUTO, config=SHARES).serve(8)


def share(ndp, number):
    return ndp.admit(f"pod{number}", sorted(ndp.dra.devices())[number] if ndp.dra else "")


def look_again(ndp):
    before = ndp.plugin.log().count("loading the configuration again")
    ndp.plugin.signal(signal.SIGHUP)
    eventually(lambda: ndp.plugin.log().count("loading the configuration again") > before, "it has the signal")
    ndp.plugin.status()


def strategy(name):
    return {"flags": {"plugin": {"deviceListStrategy": name}}}


@each_api
def test_what_the_runtime_has_said_counts_while_it_is_away(node, api):
    ndp = with_limits(node, api)
    assert RUNTIMES[node.root / CONTAINERD].methods == {"Version", "Status"}
    before = ndp.way()
    stop_runtimes(node.root)
    look_again(ndp)
    assert has_limit(edits_of(node, share(ndp, 0)))
    assert (ndp.way(), ndp.offered(), before["strategy"]) == (before, 8, CDI)


def test_the_socket_of_a_removed_runtime_hides_nothing(node):
    PLAIN.up(node)
    (node.root / "run/cri-dockerd.sock").touch()
    assert Instance(node, "device-plugin", AUTO).serve(4).way()["needs"][0]["text"] == f"containerd, /{CONTAINERD}"


def test_the_entries_of_pods_outlast_a_change_to_mounts_and_a_reboot(node):
    old = with_limits(node, "device-plugin")
    answer = share(old, 0)
    old.plugin.kill()
    node.cdi_file().unlink()
    Instance(node, "device-plugin", "--device-list-strategy=driver-mounts", config=SHARES).serve(0)
    assert has_limit(edits_of(node, answer))


@each_api
def test_the_entries_of_pods_are_written_before_the_runtime_has_started(node, api):
    old = with_limits(node, api)
    answer = share(old, 0)
    old.plugin.kill()
    stop_runtimes(node.root)
    for file in node.root.glob("run/cdi/*"):
        file.unlink()
    # Until the runtime answers, `auto` gives new pods mounts, which have no limit.
    ndp = Instance(node, api, AUTO, config=SHARES).serve(8 if api == "dra" else 0)
    assert has_limit(edits_of(node, answer))
    assert [each["reason"] for each in ndp.plugin.conditions(blocks=True)] == (
        [] if api == "dra" else ["MemoryLimitNotEnforced"])
    put(node.root, NEW)
    eventually(lambda: ndp.way()["strategy"] == CDI and ndp.way()["needs"][0]["met"], "it asks the new socket")
    ndp.serve(8)


def test_a_runtime_that_hangs_costs_no_gpu(node):
    PLAIN.up(node)
    RUNTIMES[node.root / CONTAINERD].hangs = True
    ndp = Instance(node, "device-plugin", AUTO).serve(4)
    assert ndp.way()["needs"][0].get("met") is None


def test_the_first_offer_waits_for_a_runtime_that_is_starting(node):
    KINDS["k3s with the toolkit"].up(node)
    for runtime in RUNTIMES.values():
        runtime.refusals = 4
    ndp = Instance(node, "device-plugin", AUTO).serve(4)
    assert ndp.way()["strategy"] == CDI
    assert "driver-mounts" not in ndp.plugin.log()


def test_a_runtime_that_never_gets_ready_costs_no_gpu(node):
    PLAIN.up(node)
    RUNTIMES[node.root / CONTAINERD].refusals = 10**9
    ndp = Instance(node, "device-plugin", AUTO).serve(4)
    assert ndp.way()["needs"][0].get("met") is None


def test_a_half_written_file_of_the_toolkit_changes_nothing(node):
    KINDS["kubeadm with a hardened toolkit"].up(node)
    ndp = Instance(node, "device-plugin", AUTO).serve(4)
    put(node.root, {TOOLKIT_CONFIG: HARDENED[:20]})
    look_again(ndp)
    assert ndp.way()["strategy"] == CDI


@each_api
@pytest.mark.parametrize("kind", ["k3s with the toolkit", "Talos"])
def test_containers_restart_when_the_toolkit_is_removed(node, api, kind):
    KINDS[kind].up(node)
    ndp = Instance(node, api, AUTO).serve(4)
    answer = ndp.admit("a", "gpu-0")
    assert edits_of(node, answer)["hooks"]
    (node.root / KINDS[kind].hook[1:]).unlink()
    assert can_start(node, edits_of(node, answer)) == (kind != "Talos"), "only a shell can ignore a hook"
    look_again(ndp)
    eventually(lambda: not edits_of(node, answer)["hooks"], "its entry has only mounts")
    assert {"/usr/lib64/libcuda.so.1", "/usr/local/nvidia"} <= {
        each["containerPath"] for each in edits_of(node, answer)["mounts"]}
    assert ndp.plugin.conditions() == []


def test_no_pod_loses_its_limit_silently_with_the_toolkit(node):
    ndp = with_limits(node, "device-plugin")
    answer = share(ndp, 0)
    (node.root / "usr/bin/nvidia-ctk").unlink()
    look_again(ndp)
    eventually(lambda: ndp.plugin.conditions("cannot restart", blocks=False), "it says so")
    assert has_limit(edits_of(node, answer))
    ndp.serve(0)
    put(node.root, HOOK)
    look_again(ndp)
    assert has_limit(edits_of(node, share(ndp.serve(8), 1))) and not ndp.plugin.conditions()


@pytest.mark.parametrize(("api", "bad", "words"), [
    ("device-plugin", strategy("cdi-cri"), "hook program"), ("device-plugin", strategy("envvar"), "container runtime"),
    *((api, {"flags": strategy("auto")["flags"] | {"nvidiaDevRoot": "/wrong"}}, "below /wrong") for api in APIS)])
def test_settings_that_cannot_work_are_refused_also_over_a_restart(node, api, bad, words):
    PLAIN.up(node)
    ndp = Instance(node, api, config=strategy("auto")).serve(4)
    file = node.write_config(bad)
    assert words in " ".join(node.ndp("config", "diff", str(file), ok=False).split())
    eventually(lambda: ndp.plugin.conditions(words, reason="ConfigInvalid"), "it is refused")
    assert (ndp.offered(), ndp.plugin.get("/readyz")[0]) == (4, 503)
    ndp.plugin.stop()
    assert Instance(node, api, config=bad).serve(4).plugin.conditions(words, reason="ConfigInvalid")
    assert all(each["healthy"] == 4 for each in node.lists())


def test_a_file_is_checked_when_the_runtime_starts_and_accepted_when_it_fits(node):
    without_cdi = NEW | TOOLKIT | {CONFIG: containerd(3, more="enable_cdi = false")}
    dataclasses.replace(PLAIN, files=without_cdi).up(node)
    Instance(node, "device-plugin", config=strategy("auto")).serve(4).plugin.stop()
    stop_runtimes(node.root)
    ndp = Instance(node, "device-plugin", config=strategy("cdi-cri")).serve(4)
    put(node.root, without_cdi)
    eventually(lambda: ndp.way()["strategy"] == "driver-mounts", "it goes back")
    assert "auto" in (node.kubelet_dir / ".ndp-config").read_text()
    put(node.root, NEW)
    eventually(lambda: ndp.way()["strategy"] == "cdi-cri" and not ndp.plugin.conditions(), "the file is in use")


@pytest.mark.long
@each_api
@pytest.mark.parametrize(("mistake", "said"), [
    ("--dev-root=/wrong", "/wrong"), ("--driver-root-ctr-path=/wrong", "/wrong"),
    ("--imex-required --imex-channel-ids=0", "channel0")])
def test_a_new_instance_that_cannot_deliver_leaves_the_node_to_the_old_one(node, api, mistake, said):
    KINDS["k3s with the toolkit"].up(node)
    old = Instance(node, api, AUTO).serve(4)
    answer = old.admit("a", "gpu-0")

    def state():
        return edits_of(node, answer), {*node.kubelet_dir.glob("*.sock"), *node.dir.glob("plugins_registry/[!.]*.sock")}

    before = state()
    new = Instance(node, api, AUTO, "--wait-for-driver", *mistake.split())
    assert said in eventually(lambda: new.way()["standby"], "it stands by")
    assert (state(), old.offered(), new.plugin.get("/readyz")[0]) == (before, 4, 503)
    assert not [*node.dir.glob("agent1/node.json"), *node.dir.glob("agent1/dra-slices.json")]
    old.plugin.kill()
    eventually(lambda: "standby" not in new.way(), "it is alone")


@pytest.mark.parametrize(("config", "code"), [({}, 503), ({"flags": {"failOnInitError": False}}, 200),
                                              ({"flags": {"failOnInitError": True}}, None)])
def test_a_late_driver_is_waited_for_unless_a_setting_says_otherwise(node, config, code):
    KINDS["GKE with Ubuntu"].up(node)
    node.sim("driver gone --files")
    ndp = Instance(node, "device-plugin", AUTO, "--wait-for-driver", config=config)
    if code is None:
        assert ndp.plugin.process.wait(60) == 1
        return
    eventually(lambda: ndp.plugin.conditions(reason="DriverUnavailable"), "it waits")
    status, text = ndp.plugin.get("/readyz")
    assert (status, "waiting for the driver" in text) == (code, code == 503)
    node.sim("driver back")
    assert ndp.serve(2).plugin.get("/readyz")[0] == 200


def test_without_a_driver_root_the_advice_names_the_runtime(node):
    node.up()
    plugin = node.start_plugin(driver_root="not-mounted")
    assert plugin.process.wait(60) == 1
    assert "runtimeClassName=nvidia, or deviceListStrategy=auto (also remove runtimeClassName" in plugin.log()


def claim_without_plugin(node):
    PLAIN.up(node)
    old = Instance(node, "dra").serve(4)
    old.admit("a", "gpu-0")
    old.plugin.stop()
    node.sim("driver gone --files")
    return old.dra


@pytest.mark.long
def test_without_a_driver_the_plugin_exits_only_when_the_claims_have_ended(node):
    claim_without_plugin(node)
    ndp = Instance(node, "dra")
    eventually(lambda: ndp.plugin.conditions(reason="DriverUnavailable"), "it has looked")
    ndp.dra.register()
    ndp.end("a")
    assert ndp.plugin.process.wait(60) == 1


def test_claims_end_while_the_pod_waits_for_the_operator(node):
    dra = claim_without_plugin(node)
    with subprocess.Popen([BIN / "ndp", "end-claims", f"--until={node.dir}/ready", f"--cdi-spec-dir={node.dir}/cdi",
                           f"--kubelet-socket={node.kubelet_dir}/kubelet.sock"]) as waiting:
        try:
            dra.register()
            dra.unprepare("a")
            assert not dra.cdi_file("a").exists()
            eventually(lambda: not dra.socket.exists(), "the kubelet can delete the slices")
            assert waiting.poll() is None
        finally:
            (node.dir / "ready").touch()
    assert waiting.returncode == 0


@pytest.mark.long
@pytest.mark.parametrize("is_new_node", [True, False])
def test_a_slow_agent_is_not_an_invalid_configuration(node, is_new_node):
    node.up("pcie-t4")
    node.start_kubelet()
    file, link = node.write_config({}), node.dir / "agent/config.yaml"
    link.parent.mkdir()
    if not is_new_node:
        (node.kubelet_dir / ".ndp-config").write_text(file.read_text())
    plugin = node.start_plugin(f"--agent-dir={link.parent}", f"--config-file={link}")
    eventually(lambda: "has not chosen" in plugin.get("/readyz")[1], "it says why it is not ready")
    assert plugin.get("/livez")[0] == 200
    if not is_new_node:
        node.wait_for(allocatable=4)
    assert not plugin.conditions(reason="ConfigInvalid")
    link.symlink_to(file)
    eventually(lambda: plugin.get("/readyz")[0] == 200 and not plugin.conditions(), "it has its file")
