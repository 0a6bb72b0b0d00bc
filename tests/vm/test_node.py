"""What only a whole Linux node shows. The tests share one guest, and the first one finds it without ndp."""

import json
import re
import subprocess

import pytest
import yaml

from support import ROOT
from support.cluster.cluster import OURS
from support.containers.node import main_container
from support.shipped.registry import readme_commands, running_registry
from support.sim.node import GPU, eventually

MIG = "nvidia.com/mig-3g.40gb"
CONTROL = {"/dev/nvidiactl", "/dev/nvidia-uvm"}
IN_POD = f"kubectl -n kube-system exec daemonset/{OURS} --"
# ndp divides the last GPU. So it makes the nodes of the MIG devices itself.
WHOLE_GPUS = 7
LAYOUTS = {"version": "v1",
           "mig-configs": {"last": [{"devices": [7], "mig-enabled": True, "mig-devices": {"3g.40gb": 2}}]}}
CONFIG = {"version": "v1", "health": {"recovery": {"holdOff": "1s", "probeInterval": "1s"}}}
VALUES = {"migStrategy": "mixed", "mig": {"layout": "last", "configMap": "layouts"},
          "config": {"map": {"default": json.dumps(CONFIG)}}}


@pytest.fixture(scope="module")
def prepared(machine):
    machine.api("POST", "/api/v1/namespaces/kube-system/configmaps",
                {"metadata": {"name": "layouts"}, "data": {"config.yaml": yaml.safe_dump(LAYOUTS)}})
    machine.api("POST", "/apis/node.k8s.io/v1/runtimeclasses", {"metadata": {"name": "nvidia"}, "handler": "nvidia"})


@pytest.fixture
def node(guest, prepared):
    """With the chart. Afterwards it has no service and no faults."""
    install(guest)
    yield guest
    ndp(guest, "health clear all")
    guest.run("dpkg --purge ndp")
    # The pod waits some seconds before it takes over, and the Node's status can still be the service's.
    eventually(lambda: pod_serves(guest), "the pod offers the GPUs", pause=1)


def pod_serves(guest):
    text = ndp(guest, "status -o json")
    if not text.startswith("{") or "from-pod" in text:
        return False
    resources = json.loads(text)["resources"]
    return resources and all(each["registration"]["streams"] and each["healthy"] for each in resources)


def install(guest, **values):
    guest.install(VALUES | values)
    guest.rolled_out(gpus=WHOLE_GPUS)


def ndp(guest, command):
    """Its output, from the service if the node has one. The exit status of `status` tells about the GPUs."""
    if guest.run("systemctl is-active ndp; true").strip() == "active":
        return guest.run(f"ndp {command}; true")
    return guest.shell(f"{IN_POD} ndp {command} || true")


def install_service(guest):
    # An emulated machine needs more than the default.
    guest.run("mkdir -p /etc/ndp && echo NDP_WAIT_SECONDS=600 >/etc/ndp/environment && dpkg --install ndp.deb")
    eventually(lambda: "from-pod" in ndp(guest, "status -o json"), "the service has the pod's settings", pause=1)


def served(guest):
    return json.loads(ndp(guest, "status -o json"))["resources"]


def check_the_service_was_ready_before_the_kubelet(guest, gpus):
    assert {each["name"]: each["healthy"] for each in served(guest)} == {GPU: gpus, MIG: 2}
    ready = int(guest.run("systemctl show ndp --value -p ActiveEnterTimestampMonotonic"))
    assert 0 < ready < int(guest.run("systemctl show kubelet --value -p ExecMainStartTimestampMonotonic"))


def faults(guest):
    """Why GPUs are Unhealthy, by their index."""
    gpus = json.loads(ndp(guest, "status -o json"))["gpus"]
    reasons = {gpu["uuid"]: gpu.get("reason") for gpu in gpus if gpu["health"] != "Healthy"}
    return {index: reasons[guest.uuid(index)] for index in range(WHOLE_GPUS) if guest.uuid(index) in reasons}


def until_faults(guest, wanted):
    eventually(lambda: faults(guest) == wanted, f"the faults are {wanted}", pause=1)
    eventually(lambda: guest.offered_gpus() == WHOLE_GPUS - len(wanted), "the kubelet knows them")


def check_opens_only_its_gpu(guest, pod):
    (gpu,) = guest.held(pod)
    assert guest.opened_by(pod) == CONTROL | {f"/dev/nvidia{gpu['minor']}"}


def check_opens_only_its_mig_device(guest, pod):
    ((gpu, mig),) = guest.held_mig(pod, MIG)
    minors = dict(line.split() for line in guest.run("cat /proc/driver/nvidia-caps/mig-minors").splitlines())
    instance = f"gpu{gpu['minor']}/gi{mig['gi']}"
    caps = {f"/dev/nvidia-caps/nvidia-cap{minors[each]}"
            for each in [f"{instance}/access", f"{instance}/ci{mig['ci']}/access"]}
    assert guest.opened_by(pod) == CONTROL | {f"/dev/nvidia{gpu['minor']}"} | caps


def start_pod(guest, name, resource=GPU, **spec):
    pod = guest.pod(name, {resource: 1}, **spec).running()
    eventually(lambda: pod.resource_health(resource), "the pod's status names its device")
    return pod


def check_all(guest, whole, divided):
    for pod in whole:
        check_opens_only_its_gpu(guest, pod)
    for pod in divided:
        check_opens_only_its_mig_device(guest, pod)


def test_the_readme_gives_a_pod_a_gpu_that_it_can_open(guest, tmp_path):
    readme = (ROOT / "README.md").read_text()
    with running_registry(tmp_path / "registry") as (host, env):
        guest.forward(host)
        make, helm = readme_commands(f"{host}/team", tmp_path)
        subprocess.run(["make", "-o", "native-image", *make], cwd=ROOT, env=env, check=True)
        guest.shell(" ".join(["helm", *helm]))
        label, *checks = re.search(r"^kubectl label node NODE[^`]*", readme, re.MULTILINE)[0].splitlines()
        guest.shell(label.replace("NODE", guest.name))
        guest.rolled_out(gpus=8)
    said = guest.shell("\n".join(checks))
    assert "8 GPUs" in said and "the CUDA test passed, in this pod" in said, said
    guest.shell(f"kubectl -n kube-system delete pod {OURS}-test")

    spec = yaml.safe_load((ROOT / "examples/one-gpu/pod.yaml").read_text())["spec"]
    # Its image cannot be pulled here.
    spec["containers"] = [main_container(spec["containers"][0]["resources"]["limits"])]
    check_opens_only_its_gpu(guest, start_pod(guest, "readme", hostNetwork=False, **spec))


def test_pods_keep_their_devices_when_systemd_reloads(node):
    whole, divided = [], []
    for strategy in ["driver-mounts", "cdi-cri", "cdi-annotations", "envvar", "volume-mounts"]:
        by_runtime = strategy in ("envvar", "volume-mounts")
        install(node, deviceListStrategy=strategy, compatWithCPUManager=by_runtime)
        whole.append(start_pod(node, strategy, **({"runtimeClassName": "nvidia"} if by_runtime else {})))
        if strategy in ("driver-mounts", "cdi-cri"):
            divided.append(start_pod(node, f"mig-{strategy}", MIG))
    check_all(node, whole, divided)
    node.run("systemctl daemon-reload")
    check_all(node, whole, divided)


def test_xids_in_the_kernel_log(node):
    # The same words from a program are not a fault.
    address = node.gpus()[0]["pci"].removesuffix(".0")
    node.run(f"echo 'NVRM: Xid (PCI:{address}): 119, a fault' >/dev/kmsg")
    node.log_xid(1, 119)
    until_faults(node, {1: "Xid119"})

    node.shell(f"helm uninstall {OURS} --namespace kube-system")
    node.removed()
    node.log_xid(2, 120)
    node.until_no_gpus()
    node.install(VALUES)
    node.rolled_out(gpus=WHOLE_GPUS - 2)
    until_faults(node, {1: "Xid119", 2: "Xid120"})


def test_a_gpu_that_needs_a_reset_returns_only_with_a_new_module(node):
    def check_it_stays(other):
        """Another GPU fails later and recovers, so this one has had the time too."""
        node.xid(other, 61)
        search = f"journalctl -u ndp | cat - /var/log/pods/kube-system_*/*/*.log | grep {node.uuid(other)}; true"
        eventually(lambda: "Xid61" in node.run(search), "ndp sees the other fault", pause=1)
        eventually(lambda: other not in faults(node), "the other GPU recovers", pause=1)
        assert faults(node) == {3: "Xid48"}
        until_faults(node, {3: "Xid48"})

    node.xid(3, 48)
    until_faults(node, {3: "Xid48"})

    node.shell(f"kubectl -n kube-system rollout restart daemonset/{OURS}")
    node.rolled_out(gpus=WHOLE_GPUS - 1)
    check_it_stays(other=4)

    install_service(node)
    check_it_stays(other=5)

    node.run("ndp release && nvidia-driver unload && nvidia-driver load && nvidia-modprobe -u -c=0 && ndp resume")
    until_faults(node, {})


def test_pods_survive_a_reboot_and_a_power_cut(node):
    def survive(event, gpus):
        pods = whole + divided
        before = [(pod.reported_container(), node.opened_by(pod)) for pod in pods]
        # The kubelet does not wait for plugins, and an emulated one needs a second to register them.
        # So chance would decide the race, which measure_reboots.py measures without emulation.
        with node.without_api_server():
            event()
            check_the_service_was_ready_before_the_kubelet(node, gpus)
            eventually(lambda: all(each["registration"]["registered"] for each in served(node)),
                       "the service has registered", pause=1)
        for pod, (container, nodes) in zip(pods, before, strict=True):
            assert pod.survives(container), pod.status()
            assert node.opened_by(pod) == nodes

    whole = [start_pod(node, "driver-mounts")]
    install(node, deviceListStrategy="cdi-cri")
    install_service(node)
    whole.append(start_pod(node, "cdi-cri"))
    divided = [start_pod(node, "mig", MIG)]
    check_all(node, whole, divided)
    faulty, fenced, fenced_late, *_ = set(range(WHOLE_GPUS)) - {node.held(pod)[0]["gpu"] for pod in whole}
    node.log_xid(faulty, 119)
    node.run(f"ndp health fence {fenced} --reason test")
    until_faults(node, {faulty: "Xid119", fenced: "Fenced"})

    survive(node.reboot, gpus=WHOLE_GPUS - 1)
    until_faults(node, {fenced: "Fenced"})

    def cut_power():
        # The simulator and containerd may have unwritten files. ndp must see to its own.
        node.run(f"sync && ndp health fence {fenced_late} --reason test")
        node.cut_power()

    survive(cut_power, gpus=WHOLE_GPUS - 2)
    until_faults(node, {fenced: "Fenced", fenced_late: "Fenced"})
    node.run(f"ndp health unfence {fenced} && ndp health unfence {fenced_late}")
