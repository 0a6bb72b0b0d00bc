"""How a container gets its GPU on each kind of node, and what ndp says if the node lacks something for that."""

import dataclasses
import json
import re
import shutil
import socket
import subprocess

import pytest

from support import ROOT
from support.manual import check_sample
from support.sim.dra import Dra
from support.sim.node import BIN, GPU, eventually, signal
from support.sim.node_kinds import (
    CDI,
    CONFIG,
    CONTAINERD,
    HARDENED,
    HOOKS,
    KINDS,
    TOOLKIT_CONFIG,
    containerd,
    k3s,
    put,
    running,
)
from support.sim.runtime import stop_runtimes
from support.sim.service import start_service

PLAIN, TOOLKIT, K3S = (KINDS[name] for name in
                       ["kubeadm without the toolkit", "kubeadm with the toolkit", "k3s with the toolkit"])


def as_in_the_chart(node):
    return ["--rescan-interval=200ms", f"--cdi-spec-dir={node.root / 'run/cdi'}"]


def start(node, strategy="auto", *args, **more):
    if node.kubelet is None:
        node.start_kubelet()
    lists = len(node.lists())
    plugin = node.start_plugin(f"--device-list-strategy={strategy}", *as_in_the_chart(node), *args, **more)
    eventually(lambda: plugin.status()["resources"][0]["registration"]["streams"], "it is registered")
    eventually(lambda: len(node.lists()) > lists, "the kubelet has its list")
    return plugin


def allocate(node, **pod):
    """The answer for one GPU. The kubelet gets each list a moment after the plugin shows it."""
    eventually(lambda: node.resources()[GPU]["allocatable"], "the kubelet has a healthy GPU")
    return node.allocate(1, **pod)["response"]


def change(node, plugin, files):
    """And restarts containerd."""
    put(node.root, {"proc/700/version": (node.root / "proc/700/version").read_text()} | files)
    plugin.signal(signal.SIGHUP)


def doctor(node):
    return subprocess.run([BIN / "ndp", "doctor", f"--host-root={node.root}",
                           f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"],
                          capture_output=True, text=True, timeout=60, check=False).stdout


def words(text):
    return " ".join(text.split())


def until_well(plugin):
    eventually(lambda: plugin.get("/readyz")[0] == 200 and not plugin.conditions(blocks=True), "all is well")


def handed_out(node, answer):
    """The host paths of an answer's files, device nodes and hooks, also of those behind its CDI names."""
    parts = [{"mounts": answer["mounts"], "deviceNodes": answer["devices"]}]
    for name in answer["cdiDevices"]:
        spec = json.loads((node.root / "run/cdi" / node.cdi_file().name).read_text())
        (device,) = [each for each in spec["devices"] if each["name"] == name.split("=")[1]]
        parts += [spec["containerEdits"], device["containerEdits"]]
    for hook in (hook for part in parts for hook in part.get("hooks", []) if hook["path"] == "/bin/sh"):
        assert (node.root / "bin/sh").exists()
        hook["path"] = hook["args"][4]
    return [{each.get("hostPath") or each["path"] for part in parts for each in part.get(key, [])}
            for key in ["mounts", "deviceNodes", "hooks"]]


@pytest.mark.parametrize("kind", KINDS.values(), ids=list(KINDS))
def test_auto_hands_out_only_what_the_node_has(node, kind):
    kind.up(node)
    plugin = start(node)
    assert plugin.status()["deviceList"]["strategy"] == kind.strategy
    if kind.setting:
        (lack,) = plugin.conditions(reason="RuntimeNotSetUp")
        assert kind.setting in lack["nextStep"] and plugin.get("/readyz")[0] == 503
        assert f"failure GPUs in containers: {lack['message']}" in words(doctor(node))
        assert not lack["blocks"], "pods with the class work"
        return
    until_well(plugin)
    assert "failure" not in doctor(node)
    answer = allocate(node)
    files, nodes, hooks = handed_out(node, answer)
    if kind.strategy == "envvar":
        assert answer["envs"]["NVIDIA_VISIBLE_DEVICES"].startswith("GPU-") and not files
    else:
        assert answer["envs"]["NVIDIA_VISIBLE_DEVICES"] == "void"
        assert any("libcuda.so" in path for path in files)
    # A kubelet before 1.29 passes on only the annotation.
    assert list(answer["annotations"].values()) == answer["cdiDevices"]
    assert hooks == ({kind.hook} if "cdi" in kind.strategy else set())
    own = {path for path in files if path.startswith("/var/lib/kubelet/device-plugins/")}
    assert all((node.kubelet_dir / path.split("/", 5)[5]).exists() for path in own)
    for path in files - own:
        assert path.startswith(kind.driver_root) and (node.root / path[1:]).exists(), path
    listed = {kind.dev_root.rstrip("/") + line.split()[0]
              for line in (node.root / kind.dev_root[1:] / "dev.list").read_text().splitlines()}
    assert nodes and nodes <= listed


def test_the_manual_has_the_same_table():
    heading = "\n## Platforms\n"
    section = (ROOT / "docs/install.md").read_text().split(heading)[1].split("\n#")[0]
    rows = {name: (way, rest) for name, way, rest in re.findall(r"^\| (.*?) \| (.*?) \| (.*?) \|$", section, re.M)[1:]}
    assert {name: way for name, (way, _) in rows.items()} == {
        kind.name: "CDI" if "," in kind.strategy else f"`{kind.strategy}`" for kind in KINDS.values()}
    assert all(kind.setting.replace("=", ": ") in rows[kind.name][1] for kind in KINDS.values())
    assert "imitate" in section


def test_the_samples_of_the_manual(node):
    K3S.up(node)
    plugin = start(node)
    until_well(plugin)
    check_sample("docs/install.md", "ndp doctor", doctor(node))
    check_sample("docs/reference/cdi.md", "ndp status", node.ndp("status"))
    plugin.stop()
    (node.root / "usr/bin/nvidia-ctk").unlink()
    start(node, "cdi-cri")
    check_sample("docs/reference/cdi.md", "ndp status", node.ndp("status"), 1)


@pytest.mark.parametrize(("kind", "files", "args", "reason", "step", "cure"), [
    pytest.param(PLAIN, {}, ["envvar"], "RuntimeNotSetUp", "DEVICE_LIST_STRATEGY=auto", ["auto"], id="no runtime"),
    pytest.param(KINDS["kubeadm with the GPU Operator's toolkit"], {}, ["envvar"], "RuntimeNotSetUp",
                 "DEVICE_LIST_STRATEGY=auto", ["auto"], id="the Operator's runtime"),
    pytest.param(PLAIN, {}, ["cdi-cri"], "HookMissing", "DEVICE_LIST_STRATEGY=auto", ["auto"], id="no hook"),
    pytest.param(K3S, {}, ["cdi-cri", "--nvidia-cdi-hook-path=/opt/hook"], "HookMissing", "cdi.nvidiaHookPath",
                 ["cdi-cri", "--nvidia-cdi-hook-path=/usr/bin/nvidia-ctk"], id="a wrong hook"),
    pytest.param(TOOLKIT, {CONFIG: containerd(2, more="enable_cdi = false")}, ["cdi-cri"], "RuntimeNotSetUp",
                 "enable_cdi = true", {CONFIG: containerd(2, more="enable_cdi = true")}, id="CDI is off"),
    pytest.param(TOOLKIT, running("1.6") | {CONFIG: containerd(2, more="enable_cdi = true")}, ["cdi-cri"],
                 "RuntimeNotSetUp", "update containerd", running("1.7"), id="containerd is too old"),
    pytest.param(TOOLKIT, {CONFIG: containerd(3, more="cdi_spec_dirs = ['/var/cdi']")}, ["cdi-cri"], "RuntimeNotSetUp",
                 "cdi.specDir=/var/cdi", ["cdi-cri", "--cdi-spec-dir={root}/var/cdi"], id="another CDI directory"),
    pytest.param(TOOLKIT, {}, ["volume-mounts"], "RuntimeNotSetUp", "as-volume-mounts = true",
                 {TOOLKIT_CONFIG: HARDENED}, id="mounts are not accepted"),
    pytest.param(KINDS["GKE with Ubuntu"], {}, ["auto", "--dev-root=/opt/nvidia"], "HostPathMissing",
                 "NVIDIA_DEV_ROOT=/ ", ["auto", "--dev-root=/"], id="a wrong device root"),
    pytest.param(PLAIN, {}, ["auto", "--driver-root=/run/nvidia/driver"], "HostPathMissing", "NVIDIA_DRIVER_ROOT=/ ",
                 ["auto", "--driver-root=/"], id="a wrong driver root"),
    pytest.param(PLAIN, {}, ["auto"], "RuntimeNotSetUp", "install nvidia-container-toolkit", None, id="jetson"),
])
def test_what_is_missing_blocks_and_stops_a_rollout_until_it_is_set(node, kind, files, args, reason, step, cure):
    if cure is None:
        node.up("jetson")
        kind.install(node.root)
    else:
        kind.up(node)
    put(node.root, kind.files | files)
    plugin = start(node, *args)
    lack = plugin.conditions(reason=reason, blocks=True)[0]
    assert step in lack["nextStep"] and plugin.get("/readyz")[0] == 503
    assert [each for each in node.lists() if each["healthy"]] == []
    assert words(lack["nextStep"]) in words(doctor(node))
    if isinstance(cure, list):
        plugin.stop()
        plugin = start(node, *[each.format(root=node.root) for each in cure])
    else:
        change(node, plugin, cure or K3S.files)
    until_well(plugin)


def test_auto_takes_no_hook_that_lacks_ldconfig(node):
    KINDS["Talos"].up(node)
    (node.root / "sbin/ldconfig").unlink()
    chosen = start(node).status()["deviceList"]
    assert chosen["strategy"] == "driver-mounts" and "needs /sbin/ldconfig" in chosen["why"]


@pytest.mark.parametrize("strategy", ["cdi-cri", "envvar"])
def test_an_edit_that_containerd_has_not_read_costs_no_gpu(node, strategy):
    TOOLKIT.up(node)
    put(node.root, {CONFIG: containerd(3, more="enable_cdi = false\ncdi_spec_dirs = ['/unused']")})
    until_well(start(node, strategy))
    node.wait_for(capacity=4, allocatable=4)


@pytest.mark.parametrize(("profile", "version", "strategy"),
                         [("pcie-t4", 2, "envvar"), ("jetson", 2, "envvar"), ("pcie-t4", 3, CDI)])
def test_pods_with_nvidias_class_keep_its_hooks(node, profile, version, strategy):
    dataclasses.replace(K3S, files=K3S.files | k3s(version), profile=profile, has_class=True).up(node)
    plugin = start(node)
    until_well(plugin)
    assert plugin.status()["deviceList"]["strategy"] == strategy and plugin.conditions() == []
    assert "failure" not in doctor(node)


@pytest.mark.parametrize(("args", "hooks", "name", "is_ready"), [
    (["auto"], HOOKS, "0", True), (["envvar"], HOOKS, "tegra", False), (["envvar"], "update-ldcache", "tegra", True),
    (["envvar"], HOOKS.removesuffix(" update-application-profile"), "tegra", True),
    (["envvar", "--device-id-strategy=index"], HOOKS, "0", True)])
def test_a_new_toolkit_knows_the_gpu_of_a_jetson_only_by_its_index(node, args, hooks, name, is_ready):
    dataclasses.replace(TOOLKIT, profile="jetson", files=TOOLKIT.files | {"usr/bin/nvidia-ctk": hooks}).up(node)
    plugin = start(node, *args)
    assert allocate(node)["envs"]["NVIDIA_VISIBLE_DEVICES"] == name
    assert (plugin.get("/readyz")[0] == 200) == is_ready
    assert ["DEVICE_ID_STRATEGY=index" in each["nextStep"] for each in plugin.conditions()] == [True] * (not is_ready)
    assert ("failure" not in doctor(node)) == is_ready


@pytest.mark.parametrize("profile", ["pcie-t4", "jetson", "orin", "wsl"])
def test_the_service_gives_the_answer_of_the_pod(node, profile):
    """Only the pod sees that NVIDIA's runtime has served it."""
    dataclasses.replace(TOOLKIT, profile=profile).up(node)
    pod = start(node)
    of_pod = allocate(node, pod="asks")
    node.do("release", pod="asks")
    service = start_service(node)
    eventually(lambda: "from-pod" in pod.get("/status.json")[1], "the pod relays")
    pod.stop()
    until_well(service)
    eventually(lambda: service.status()["resources"][0]["registration"]["streams"], "it is registered")
    assert allocate(node) == of_pod and of_pod["envs"]["NVIDIA_VISIBLE_DEVICES"] != "void"


def test_a_hardened_toolkit_with_envvar_keeps_the_gpus_of_privileged_pods(node):
    KINDS["kubeadm with a hardened toolkit"].up(node)
    plugin = start(node, "envvar")
    assert plugin.conditions("ignores NVIDIA_VISIBLE_DEVICES", blocks=False) and plugin.get("/readyz")[0] == 503
    node.wait_for(capacity=4, allocatable=4)
    assert "does not give every pod its GPU" in plugin.status()["summary"]


ACCEPTS = "accept-nvidia-visible-devices-envvar-when-unprivileged"


@pytest.mark.parametrize(("text", "strategy"), [
    (f"\ufeff{HARDENED}", CDI), (f"{HARDENED}[nvidia-ctk]\n{ACCEPTS} = true\n", CDI),
    (f"[nvidia-ctk]\n{ACCEPTS} = false\n", "envvar")], ids=["BOM", "appended true", "appended false"])
def test_the_toolkits_file_is_read_as_the_toolkit_reads_it(node, text, strategy):
    dataclasses.replace(TOOLKIT, files=TOOLKIT.files | {TOOLKIT_CONFIG: text}).up(node)
    assert start(node).status()["deviceList"]["strategy"] == strategy


def test_doctor_does_not_vouch_for_what_only_nvidias_runtime_knows(node):
    TOOLKIT.up(node)
    plugin = start(node, "envvar")
    assert "ok NVIDIA's runtime" in words(doctor(node))
    change(node, plugin, {TOOLKIT_CONFIG: '[nvidia-container-runtime]\nmode = "cdi"\n'})
    eventually(lambda: "unknown NVIDIA's runtime: not checked: in its mode cdi" in words(doctor(node)), "the mode")
    change(node, plugin, {TOOLKIT_CONFIG: "", CONFIG: containerd(3, nvidia="/usr/bin"),
                          "proc/self/mountinfo": "1 0 0:50 / / rw - overlay overlay rw\n"})
    eventually(lambda: "unknown NVIDIA's runtime: not checked: it is not the default" in words(doctor(node)), "runc")
    assert plugin.conditions() == []


def test_a_toolkit_that_is_removed_under_its_settings_blocks_until_it_is_back(node):
    TOOLKIT.up(node)
    plugin = start(node)
    (node.root / "usr/bin/nvidia-container-runtime").unlink()
    eventually(lambda: plugin.conditions("nvidia-container-runtime, which is missing", blocks=True), "it is missed")
    change(node, plugin, TOOLKIT.files)
    until_well(plugin)


def test_a_hook_that_is_not_executable_is_not_handed_out(node):
    K3S.up(node)
    (node.root / "usr/bin/nvidia-ctk").chmod(0o644)
    plugin = start(node)
    assert plugin.status()["deviceList"]["strategy"] == "driver-mounts"
    assert "/usr/bin/nvidia-ctk" in plugin.status()["deviceList"]["why"]
    plugin.stop()
    assert start(node, "cdi-cri").conditions("not executable", reason="HookMissing", blocks=True)


@pytest.mark.parametrize("kind", [PLAIN, TOOLKIT, K3S], ids=lambda kind: kind.name)
def test_a_driver_without_its_libcuda_stops_a_rollout(node, kind):
    kind.up(node)
    plugin = start(node)
    until_well(plugin)
    (file,) = node.root.glob("usr/lib/*/libcuda.so.*.*")
    other = file.rename(file.with_name("libcuda.so.535.54.03"))
    (lack,) = eventually(lambda: plugin.conditions(file.name, reason="HostPathMissing"), "it is missed")
    assert not lack["blocks"] and plugin.get("/readyz")[0] == 503
    assert "lacks files that pods need" in plugin.status()["summary"] and lack["message"] in words(doctor(node))
    other.rename(file)
    until_well(plugin)
    assert f"ok CUDA's library: {file.name}" in words(doctor(node))


def test_a_missing_device_node_stops_a_rollout(node):
    PLAIN.up(node)
    node.remove_device("/dev/nvidia-uvm")
    plugin = start(node)
    code, text = plugin.get("/readyz")
    assert code == 503 and "/dev/nvidia-uvm" in text
    node.add_device("/dev/nvidia-uvm", 508, 0)
    until_well(plugin)


@pytest.mark.parametrize(("strategy", "subject"), [("envvar", "NVIDIA's runtime"), ("cdi-cri", "CDI hook")])
def test_what_cannot_be_seen_costs_no_gpu_and_is_not_ok(node, strategy, subject):
    PLAIN.up(node)
    (node.root / CONTAINERD).unlink()
    plugin = start(node, strategy)
    until_well(plugin)
    assert plugin.conditions() == []
    assert f"unknown {subject}: not checked" in words(doctor(node))


def test_claims_use_the_same_facts(node):
    talos = KINDS["Talos"]
    talos.up(node)
    dra = Dra(node)
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    plugin = dra.serve()
    change(node, plugin, {"etc/cri/conf.d/cri.toml": containerd(3, more="cdi_spec_dirs = ['/var/cdi/dynamic']")})
    (lack,) = eventually(lambda: plugin.conditions(reason="RuntimeNotSetUp", blocks=True), "the directory is not read")
    assert "cdi.specDir=/var/cdi/dynamic" in lack["nextStep"] and plugin.get("/readyz")[0] == 503
    change(node, plugin, talos.files)
    until_well(plugin)
    assert isinstance(dra.prepare("a", "gpu-0"), list)
    hooks = json.loads(dra.cdi_file("a").read_text())["containerEdits"]["hooks"]
    assert {hook["path"] for hook in hooks} == {talos.hook}


def test_a_cdi_strategy_does_not_overrule_a_containerd_that_has_cdi_off(node):
    TOOLKIT.up(node)
    dra = Dra(node)
    (node.dir / "cdi").symlink_to(node.root / "run/cdi")
    plugin = dra.serve("--device-list-strategy=cdi-cri")
    until_well(plugin)
    assert "ok CDI: on in containerd" in words(doctor(node))
    change(node, plugin, {CONFIG: containerd(3, more="enable_cdi = false")})
    eventually(lambda: plugin.conditions(reason="NoCdiInRuntime") and plugin.get("/readyz")[0] == 503
               and plugin.conditions("CDI is off", reason="RuntimeNotSetUp", blocks=True), "it is not ready")
    change(node, plugin, TOOLKIT.files)
    until_well(plugin)


def test_a_driver_root_that_is_set_wins(node):
    KINDS["GKE with Ubuntu"].up(node)
    plugin = node.start_plugin("--driver-root=/")
    assert plugin.process.wait(60) == 1 and "nvidiaDriverRoot" in plugin.log()


@pytest.mark.parametrize("mounted", ["", "opt/nvidia"])
def test_a_driver_root_without_dev_has_the_device_nodes_of_the_node(node, mounted):
    KINDS["GKE with Ubuntu"].up(node)
    until_well(start(node, "auto", "--driver-root=/opt/nvidia", driver_root=mounted))
    files, nodes, _ = handed_out(node, allocate(node))
    assert "/dev/nvidiactl" in nodes and "/opt/nvidia/lib64/libcuda.so.1" in files


@pytest.mark.long
def test_a_driver_container_that_starts_later_is_found(node):
    KINDS["OpenShift with the GPU Operator's driver and toolkit"].up(node)
    (node.root / "run/nvidia").rename(node.dir / "away")
    node.start_kubelet()
    plugin = node.start_plugin("--fail-on-init-error=false", "--device-list-strategy=auto", *as_in_the_chart(node))
    eventually(lambda: plugin.conditions(reason="DriverUnavailable"), "it waits")
    (node.dir / "away").rename(node.root / "run/nvidia")
    node.wait_for(capacity=4, allocatable=4)
    assert "/run/nvidia/driver/dev/nvidiactl" in handed_out(node, allocate(node))[1]


def test_pods_keep_their_answers_when_the_choice_changes(node):
    """0.4 chose driver-mounts on this node."""
    K3S.up(node)
    old = start(node, "driver-mounts")
    allocate(node, pod="mounts")
    old.stop()
    plugin = start(node)
    until_well(plugin)
    answer = allocate(node, pod="cdi")
    assert answer["cdiDevices"] and plugin.conditions() == []
    assert (node.kubelet_dir / ".ndp-cuda-links-v1/lib64/libcuda.so.1").is_symlink()
    plugin.stop()

    # After a reboot, the service starts before the runtime has its socket.
    shutil.rmtree(node.root / "run/cdi")
    stop_runtimes(node.root)
    plugin = start(node)
    assert plugin.status()["deviceList"]["strategy"] == "driver-mounts" and plugin.conditions() == []
    assert all(handed_out(node, answer))

    put(node.root, K3S.files)
    node.sim("driver upgrade --version 575.57.08")
    eventually(lambda: plugin.status()["deviceList"]["strategy"] == CDI
               and len(plugin.conditions(reason="OutdatedAllocation")) == 1, "only the pod with mounts is outdated")


def test_an_old_containerd_gets_a_file_that_it_can_read(node):
    TOOLKIT.up(node)
    put(node.root, running("1.7") | {CONFIG: containerd(2, more="enable_cdi = true"), TOOLKIT_CONFIG: HARDENED})
    plugin = start(node)
    file = node.root / "run/cdi" / node.cdi_file().name
    assert json.loads(file.read_text())["cdiVersion"] < "0.7"
    change(node, plugin, running("2.1"))
    eventually(lambda: json.loads(file.read_text())["cdiVersion"] == "0.7.0", "it has the groups of display nodes")


@pytest.mark.parametrize("name", ["nvidia-gpu.sock", "nvidia-gpu-3fa9c1d2.sock", "nvidiaGPU-1767225600.sock"])
def test_a_second_plugin_is_a_warning_while_it_listens(node, name):
    """The managed GPU pools of AKS run NVIDIA's plugin as a service. The last name is that of GKE's plugin."""
    KINDS["AKS"].up(node)
    plugin = start(node)
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(node.kubelet_dir / name))
        other.listen(1000)
        plugin.signal(signal.SIGHUP)
        (found,) = eventually(lambda: plugin.conditions(name, reason="SecondPlugin", resource=GPU), "it is noticed")
        assert not found["blocks"] and plugin.get("/readyz")[0] == 200
        assert "fences may not hold" in words(node.ndp("status"))
        assert f"warning second plugin: {found['message']}" in words(doctor(node))
    plugin.signal(signal.SIGHUP)
    eventually(lambda: plugin.conditions() == [], "a dead socket does not count")


def test_nvidias_socket_is_noticed_when_it_appears_also_beside_another_ndp(node):
    node.up()
    node.start_kubelet()
    plugins = [node.start_plugin("--rescan-interval=1h", config={"health": {"polling": {"interval": "1h"}}})
               for _ in range(2)]
    eventually(lambda: all(each.get("/readyz")[0] == 200 and each.status()["links"] for each in plugins), "both rest")
    with socket.socket(socket.AF_UNIX) as other:
        other.bind(str(node.kubelet_dir / ".new"))
        other.listen(1000)
        path = (node.kubelet_dir / ".new").rename(node.kubelet_dir / "nvidia-gpu-3fa9c1d2.sock")
        eventually(lambda: all(each.conditions(path.name, reason="SecondPlugin") for each in plugins), "both notice it")
    path.unlink(missing_ok=True)
    eventually(lambda: not any(each.conditions() for each in plugins), "it has gone")


def test_another_ndp_is_not_a_second_plugin(node):
    PLAIN.up(node)
    old, new = start(node), start(node)
    assert old.conditions() == new.conditions() == []
