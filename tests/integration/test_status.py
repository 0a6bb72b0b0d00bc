"""Commands that inspect a node: ndp status, topology and doctor."""

import contextlib
import json
import os
import re
import socket
import subprocess
import termios

import pytest

from support.sim import memory_limits
from support.sim.node import BIN, LASTING, eventually


def doctor(node, *args):
    return subprocess.run(
        [str(BIN / "ndp"), "doctor", f"--driver-root-ctr-path={node.root}", f"--host-root={node.root}",
         f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}", *args],
        capture_output=True, text=True, timeout=60, check=False)  # fmt: skip


def on_terminal(node, columns):
    """What `ndp status` prints on a terminal of this width."""
    ours, its = os.openpty()
    termios.tcsetwinsize(its, (50, columns))
    with subprocess.Popen([BIN / "ndp", "status", f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"], stdout=its,
                          env=os.environ | {"NO_COLOR": "1"}):
        os.close(its)
        shown = b""
        with contextlib.suppress(OSError):  # that is how a terminal ends
            while part := os.read(ours, 4096):
                shown += part
    os.close(ours)
    return shown.decode()


@pytest.mark.parametrize(("args", "says"), [
    ("stauts", "did you mean `ndp status`?"), ("fence 5", "did you mean `ndp health fence`?"),
    ("help rest", "did you mean `ndp reset`?"), ("config dif x", "did you mean `ndp config diff`?"),
    ("reset 5 --dryrun", "did you mean --dry-run?"), ("help reset", "--dry-run"), ("help health fence", "--reason")])
def test_a_mistyped_command_gets_a_suggestion(args, says):
    done = subprocess.run([BIN / "ndp", *args.split()], capture_output=True, text=True, timeout=60, check=False)
    assert says in done.stdout + done.stderr
    assert done.returncode == (2 if "did you mean" in says else 0)


def test_the_node_is_named_and_usual_spellings_work(node):
    sharing = {"timeSlicing": {"resources": [{"name": "nvidia.com/gpu", "replicas": 2, "memoryLimit": "3G"}]}}
    memory_limits.up(node, "pcie-t4")
    node.sim("set --persistence 0")
    plugin = node.start_plugin("--device-list-strategy=cdi-cri",
                               config=LASTING | {"sharing": sharing, "devices": {"exclude": ["GPU3"]}})
    node.wait_for(allocatable=6)
    assert f"\nNode {socket.gethostname().lower()}, 4 × T4\n" in node.ndp("status")
    assert "2 shares, time-slicing, 2861 MiB each (not enforced)" in node.ndp("status", "GPU0")
    assert node.uuid(2) in node.ndp("health", "fence", "gpu2", "--reason=ticket", "--for=2d")
    assert "GPU 1: " in node.ndp("reset", "GPU1", "--cancel", ok=False)
    node.sim("gpu --gpu GPU2 --state lost")
    eventually(lambda: "GPU 2 needs a reboot (fenced)." in plugin.status()["summary"], "the fence hides nothing")
    shown = node.ndp("status")
    assert shown.index("reboot the node") < shown.index("ndp health unfence 2")
    assert plugin.status()["gpus"][2]["fenced"]

    plugin.stop()
    (node.root / "etc").mkdir(exist_ok=True)
    (node.root / "etc/hostname").write_text("Of-The-Node\n")
    plugin = node.start_plugin()
    eventually(lambda: plugin.status().get("nodeName") == "of-the-node", "a pod reads the name of its host")


def test_a_broken_gpu_is_named_with_its_remedy(node):
    plugin = node.serve(config=LASTING)
    eventually(lambda: plugin.status().get("links"), "the links are read")
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is registered")
    assert "8 GPUs, 8 healthy, 8 free.\n" in node.ndp("status")
    healthy = doctor(node)
    assert healthy.returncode == 0 and "failure" not in healthy.stdout, healthy.stdout
    node.await_events()
    node.xid(5, 48)
    node.wait_for(capacity=8, allocatable=7)

    assert plugin.status()["summary"] == "8 GPUs, 7 healthy, 7 free. GPU 5 needs a reset."
    assert node.ndp("status").startswith("8 GPUs, 7 healthy, 7 free. GPU 5 needs a reset.\n")
    assert max(map(len, node.ndp("status").splitlines())) <= 80
    shown = node.ndp("status", "5")
    assert shown.startswith("GPU 5 needs a reset (Xid48).\n")
    assert f"ndp reset {node.uuid(5)}" in shown
    assert json.loads(node.ndp("status", node.uuid(5), "-o", "json"))["conditions"][0]["reason"] == "Xid48"
    assert "no GPU '17'" in node.ndp("status", "17", ok=False)
    done = doctor(node)
    assert done.returncode == 1 and "GPU 5 needs a reset" in done.stdout and "Xid48" in done.stdout, done.stdout


def test_a_request_gets_what_the_kubelet_gets(node):
    plugin = node.serve("pcie-t4", 4)
    eventually(lambda: plugin.status().get("links"), "the links are read")
    shown = node.ndp("topology", "--request", "2")
    chosen = node.allocate(2)["devices"]
    indices = [str(gpu["index"]) for gpu in plugin.status()["gpus"] if gpu["uuid"] in chosen]
    assert shown.startswith(f"A request for 2 × nvidia.com/gpu would get GPUs {', '.join(indices)}.\n4 are free.")
    assert "GPU0  X" in shown
    assert "requested 5" in node.ndp("topology", "--request", "5", ok=False)


def test_the_doctor_does_not_wait_for_the_driver_to_shut_down(node):
    node.up("pcie-t4")
    node.sim("function --function nvmlShutdown --hang")
    assert "ok       driver library" in doctor(node).stdout


@pytest.mark.long
def test_the_doctor_does_not_blame_the_settings_for_a_gpu_that_hangs(node):
    node.up("pcie-t4")
    node.sim("function --function nvmlDeviceGetMemoryInfo --gpu 1 --hang")
    said = " ".join(doctor(node).stdout.split())
    advice = said.split("failure driver library: the driver does not answer")[1].split("reboot")[0]
    assert "see `ndp status`" in advice and "NVRM messages in the kernel log; drain and" in advice


def test_the_doctor_needs_no_plugin_and_writes_a_report(node):
    node.up("dgx-h100")
    report = node.dir / "report.txt"
    done = doctor(node, "--bundle", str(report))
    assert done.returncode == 1 and "ok       GPUs: the driver knows 8\n" in done.stdout, done.stdout
    assert "failure  kubelet: " in done.stdout and "failure  plugin: " in done.stdout
    assert done.stdout in report.read_text() and '"mig-strategy"' in report.read_text()
    (node.root / "etc/ndp").mkdir(parents=True)
    (node.root / "etc/ndp/config.yaml").write_text("version: v7")
    assert "failure  configuration: " in doctor(node).stdout
    node.sim("driver gone")
    assert "failure  driver module: not loaded" in doctor(node).stdout


def test_the_service_shows_its_own_defaults(node):
    shown = node.ndp("service", "--help")
    assert "[/etc/ndp/config.yaml]" in shown and "[envvar]" not in shown


def test_a_gpu_is_not_mistaken_for_the_one_that_has_its_index_now(node):
    plugin = node.serve(config=LASTING)
    gone = plugin.status()["gpus"][1]
    # If a scan saw the removal before a poll did, the GPU would only be "missing".
    node.sim("gpu", "--gpu", "1", "--state", "lost")
    plugin.until_unhealthy(gone["uuid"], "GpuLost")
    node.sim("gpu", "--gpu", "1", "--remove")
    eventually(lambda: [gpu["index"] for gpu in plugin.status()["gpus"]].count(1) == 2, "the others move up")
    assert f"GPU 1 ({gone['pciBusId']}) " in plugin.status()["summary"]
    assert f"\n  1 ({gone['pciBusId']})  needs a reboot" in node.ndp("status")
    assert "-i 1;" not in json.dumps(plugin.conditions()), "that would reset a healthy GPU"
    assert gone["pciBusId"] in node.ndp("status", "1", ok=False)
    assert "recent changes" not in node.ndp("status", node.uuid(2))
    assert plugin.get("/")[1].count('id="g1"') == 1


def test_a_gpu_that_was_lost_before_the_start_is_shown(node):
    node.up()
    node.sim("gpu", "--gpu", "3", "--state", "lost")
    node.start_kubelet()
    node.start_plugin()
    node.wait_for(capacity=7)
    assert ["3", "unreadable", "not", "known"] in [line.split() for line in node.ndp("status").splitlines()]
    assert "next: look for NVRM" in node.ndp("status")
    assert "GPU is lost" in node.ndp("status", "3")
    assert "reset" not in node.ndp("status") + doctor(node).stdout, "a reset does not help"


def test_mig_devices_and_shares(node):
    node.up("dgx-a100")
    node.partition(0, "3g.20gb,2g.10gb,1g.5gb")
    node.start_kubelet()
    node.start_plugin("--mig-strategy=mixed", config={"sharing": {"timeSlicing": {
        "failRequestsGreaterThanOne": True, "resources": [{"name": "nvidia.com/gpu", "replicas": 2}]}}})  # fmt: skip
    node.wait_for("nvidia.com/mig-2g.10gb", allocatable=1)
    (device,) = node.allocate(1, "nvidia.com/mig-2g.10gb", pod="inference-server-7d9f8b6c5")["devices"]
    eventually(lambda: "default/inference" in node.ndp("status"), "the pod is shown", pause=0.1)
    assert "2 shares, time-slicing" in node.ndp("status") and "…" not in node.ndp("status")
    for columns in (80, 200):
        lines = on_terminal(node, columns).splitlines()
        assert max(map(len, lines)) <= columns
        assert any(line.endswith(" default/inference-server-7d9f8b6c5") for line in lines), lines
        assert ("POWER" in lines[3]) == (columns == 200)
    assert "2g.10gb: inference" in node.ndp("status", device).replace("default/", "")
    assert "would get GPU 0:" in node.ndp("topology", "--request=1", "--resource=mig-1g.5gb")
    assert "would be rejected" in node.ndp("topology", "--request=2", ok=False)


def test_the_doctor_asks_for_the_toolkit_only_if_the_plugin_needs_it(node):
    node.up()
    (node.root / "run/containerd").mkdir(parents=True)
    (node.root / "run/containerd/containerd.sock").touch()
    assert "container runtime: not checked: no container runtime has answered" in doctor(node).stdout
    node.start_kubelet()
    for strategy, is_needed in (("auto", False), ("envvar", True)):
        plugin = node.start_plugin(f"--device-list-strategy={strategy}")
        eventually(lambda: plugin.status()["deviceList"], "the plugin has chosen")
        assert ("NVIDIA's runtime: not checked: it is not in the usual" in doctor(node).stdout) == is_needed
        plugin.stop()


@pytest.mark.parametrize("profile", ["driver-container", "gke"])
def test_the_doctor_finds_the_driver_on_the_node(node, profile):
    node.up(profile)
    assert "ok       driver library" in node.ndp("doctor", f"--host-root={node.root}", ok=False)


def test_the_doctor_notices_a_plugin_that_does_not_do_its_job(node):
    plugin = node.serve()
    node.ndp("release", "--for=10m")
    assert plugin.status()["driver"]["releasedUntil"] and " UTC." in plugin.status()["summary"]
    assert "warning  plugin" in doctor(node).stdout
    node.do("stop")
    eventually(lambda: "not registered" in plugin.status()["summary"], "the kubelet is gone")
    assert "failure  plugin" in doctor(node).stdout


def test_the_report_has_the_status_despite_a_bad_file_and_no_secrets(node, monkeypatch):
    monkeypatch.setenv("API_TOKEN", "hunter2")
    node.serve()
    monkeypatch.setenv("CONFIG_FILE", str(node.write_config("version: v7  # hunter2")))
    report = doctor(node, "--bundle", "-").stdout
    assert "== status" in report and "hunter2" not in report


@pytest.mark.parametrize("env, line", [({}, "failure  CDI hook"), ({"CDI_DISABLE_HOOKS": "all"}, "ok       plugin")])
def test_the_doctor_misses_the_hook_only_if_it_sees_the_host(node, env, line):
    node.serve(env={"DEVICE_LIST_STRATEGY": "cdi-cri"} | env)
    assert "failure" not in doctor(node).stdout and "ok       CDI" not in doctor(node).stdout
    (node.root / "run/crio").mkdir(parents=True)
    (node.root / "run/crio/crio.sock").touch()
    # If the plugin has already noticed the missing hook, doctor prints the plugin's condition instead.
    said = doctor(node).stdout
    assert line in (said.replace("GPUs in containers", "CDI hook") if "HookMissing" in said else said)


def test_a_new_container_toolkit_is_a_recent_change(node):
    plugin = node.serve()
    link = node.root / "usr/lib/x86_64-linux-gnu/libnvidia-container.so.1"
    for version in ["1.17.8", "1.18.0"]:
        link.unlink(missing_ok=True)
        link.symlink_to(f"libnvidia-container.so.{version}")
        node.ndp("health", "fence", "0", f"--reason={version}")  # so that we need not wait for the next poll
        eventually(lambda: f"container toolkit {version}" in plugin.get("/")[1], "the page shows it")


def test_the_links_of_sixteen_gpus_fit_80_columns(node):
    node.up("hgx-16")
    node.start_kubelet()
    plugin = node.start_plugin()
    eventually(lambda: plugin.status()["links"], "the links are read")
    text = node.ndp("topology")
    assert text.count(" X ") == 16 and max(map(len, text.splitlines())) <= 80


def test_a_gpu_shows_the_xids_of_programs_and_the_headline_counts_free_gpus(node):
    plugin = node.serve("pcie-t4", 4, config=LASTING)
    node.allocate(3)
    node.await_events()

    def recent():
        return [[(each["xid"], each["count"]) for each in gpu.get("recentXids", [])] for gpu in plugin.status()["gpus"]]

    node.xid(1, 31, "--count=20")
    eventually(lambda: recent() == [[], [(31, 20)], [], []], "all are counted")
    node.xid(1, 43)
    eventually(lambda: recent()[1] == [(43, 1), (31, 20)], "the newest is first")
    shown = " ".join(node.ndp("status", "1").split())
    assert re.search(r"XID 43 \(.+\): once, .+ XID 31 \(.+\): 20 times, last (just now|.+ ago)", shown), shown
    eventually(lambda: plugin.status()["summary"] == "4 GPUs, 4 healthy, 1 free.", "the pod is seen")


def test_without_a_kubelet_the_status_has_a_next_step(node):
    node.up("pcie-t4")
    node.kubelet_dir.mkdir(exist_ok=True)
    plugin = node.start_plugin()
    eventually(lambda: plugin.status()["resources"], "it has its resource")
    assert "next: check that the kubelet runs" in node.ndp("status")
