"""Upgrades the last release to this one and rolls it back, under running pods. `make upgrade-test` runs it."""

import contextlib
import json
import os
import pathlib
import shlex
import shutil
import subprocess
import urllib.request

import pytest
import yaml

from support.cluster.admin import SHARING, Admin
from support.cluster.cluster import EVENTS, NODE, OURS
from support.cluster.dra import CLAIMS, SLICES, TEMPLATES, remove_pods, request_of
from support.cluster.mps import MPS, ask, client, clients
from support.cluster.pods import event_of, uuids_in
from support.containers.mounts import add_to, bind
from support.containers.node import PROGRAMS, main_container
from support.manual import blocks, example, install_command, upgrade_command
from support.sim.node import GPU, Node, eventually
from support.sim.node_variants import GKE_WITH_CACHE

LIBRARIES = ["libcuda.so.1", "libnvidia-ml.so.1", "libnvidia-ptxjitcompiler.so.1"]


class Installation:
    """The Helm release, and the pods, claims, fences and faults that must survive a change of its version."""

    def __init__(self, cluster, folder, api, mps, values=None):
        self.cluster, self.admin, self.dra, self.mps = cluster, Admin(cluster, folder, None), api == "dra", mps
        self.uuids = [gpu["uuid"] for gpu in cluster.gpus()]
        self.gpu_of = {}  # by pod
        self.reasons = {}  # by the UUID of a fenced or faulty GPU
        self.mps_root = cluster.dir / f"mps-{api}"
        values = values or {
            "api": api, "nvidiaDriverRoot": str(cluster.root), "mps": {"root": str(self.mps_root)},
            "devicePlugin": {"env": {"HOST_ROOT": "/driver-root"}},
            # What `auto` chooses on a node with NVIDIA's toolkit.
            "deviceListStrategy": "cdi-mounts", "cdi": {"nvidiaHookPath": f"{PROGRAMS}/nvidia-cdi-hook"}}
        (folder / "ndp-values.yaml").write_text(yaml.safe_dump(values | (example("mps/values.yaml")[0] if mps else {})))

    def ndp(self, command, daemonset=OURS):
        (pod,) = self.cluster.plugin_pods(daemonset)
        (container,) = [each["name"] for each in pod["spec"]["containers"] if each["name"] != "agent"]
        return self.admin.run(f"kubectl -n kube-system exec {pod['metadata']['name']} -c {container} -- ndp {command}")

    def status(self):
        return json.loads(self.ndp("status -o json"))

    def advertised(self):
        if self.dra:
            return [device["attributes"]["uuid"]["string"] for each in self.cluster.list(SLICES)
                    for device in each["spec"].get("devices", []) if "taints" not in device]
        return [device.split("::")[0] for device in self.cluster.advertised()[GPU]]

    def wait_until_advertised(self, daemonset=OURS):
        """Waits until the rollout is complete, and exactly the GPUs without a fence or fault are allocatable."""
        wanted = sorted([uuid for uuid in self.uuids if uuid not in self.reasons] * (4 if self.mps else 1))
        self.cluster.rolled_out(daemonset, gpus=0 if self.dra else len(wanted))
        eventually(lambda: sorted(self.advertised()) == wanted, "exactly the healthy GPUs are advertised", 180)

    def add_pod(self, claim=None):
        """With DRA and without a claim's name, the scheduler creates the claim."""
        if self.dra and claim:
            # Beside a claim without a template, containers would not get NDP_VISIBLE_DEVICES.
            spec = {"spec": {"devices": {"requests": [request_of()]}}}
            self.cluster.api("POST", TEMPLATES, {"metadata": {"name": claim}, "spec": spec})
            pod = self.cluster.pod(claim, containers=[main_container({}, resources={"claims": [{"name": "gpu"}]})],
                                   resourceClaims=[{"name": "gpu", "resourceClaimTemplateName": claim}])
        else:
            pod = self.cluster.pod("plain", {GPU: 1})
        (uuid,) = uuids_in(self.cluster, pod.running())
        assert uuid not in self.reasons and (self.mps or uuid not in self.gpu_of.values())
        self.gpu_of[pod] = uuid
        self.check_inside(pod)
        return pod

    def add_fence_and_fault(self, pod):
        """Fences the pod's GPU, and gives a free GPU a fault that needs a reset."""
        faulty = next(uuid for uuid in self.uuids if uuid not in [*self.reasons, *self.gpu_of.values()])
        self.ndp(f"health fence {self.gpu_of[pod]} --reason RMA-{pod.name}")
        self.cluster.xid(faulty, 48)
        self.reasons |= {self.gpu_of[pod]: "Fenced", faulty: "Xid48"}
        self.wait_until_advertised()

    def check_inside(self, pod):
        self.cluster.run_in(pod, "/bin/load", *LIBRARIES)  # fails if a library does not load
        assert {pod.view().env["NDP_VISIBLE_DEVICES"]} == uuids_in(self.cluster, pod) == {self.gpu_of[pod]}
        if self.mps:
            assert ask(pod, "get_default_active_thread_percentage") == "25.0"
            assert (pod.view().root / "dev/shm").samefile(self.mps_root / "shm")

    def prepared_claims(self):
        return json.loads((self.cluster.kubelet_dir / ".ndp-claims").read_text())["claims"] if self.dra else []

    def state(self):
        """The fences, faults and claims. They must be those that the test has added."""
        held = {(uuid, f"default/{pod.name}") for pod, uuid in self.gpu_of.items()}
        eventually(lambda: {(gpu["uuid"], pod) for gpu in self.status()["gpus"] for pod in gpu["pods"]} == held,
                   "ndp knows the pods of each GPU", pause=1)
        blocking = sorted([each.get(key, "") for key in ("gpu", "reason", "message", "remedy", "since")]
                          for each in self.status()["conditions"] if each["blocks"])
        assert [(uuid, reason) for uuid, reason, *_ in blocking] == sorted(self.reasons.items())
        assert "OutdatedAllocation" not in json.dumps(self.status())
        claims = {each["metadata"]["uid"]: each["status"] for each in self.cluster.list(CLAIMS)}
        prepared = {each["uid"]: each for each in self.prepared_claims()}
        assert claims.keys() == prepared.keys() and len(claims) == (len(self.gpu_of) if self.dra else 0)
        return blocking, claims, prepared

    @contextlib.contextmanager
    def undisturbed(self):
        """Checks that a change preserves the containers and the state, and that the containers can then restart."""
        before = self.state()
        with self.cluster.untouched(*self.gpu_of):
            yield
        restarts = {pod: pod.container_status()["restartCount"] for pod in self.gpu_of}
        for pod in self.gpu_of:
            self.check_inside(pod)
            self.cluster.kill(pod)
        for pod in self.gpu_of:
            pod.restarted(restarts[pod] + 1)
            self.check_inside(pod)
        assert self.state() == before
        self.wait_until_advertised()
        for pod in self.cluster.plugin_pods(OURS) + self.cluster.plugin_pods(MPS):
            assert not any(each["restartCount"] for each in pod["status"]["containerStatuses"])

    def change_version(self, command, old, new):
        pod = next(iter(self.gpu_of))
        assert self.status()["version"].split()[1] == old
        with self.undisturbed(), client(pod) if self.mps else contextlib.nullcontext() as pid:
            self.admin.run(command)
            self.wait_until_advertised()
            assert self.status()["version"].split()[1] == new
            assert not self.mps or clients(pod) == [pid]
        if self.mps:
            assert self.ndp("--version", MPS).split()[1] == old
            self.replace_mps_pod(pod)
            assert self.ndp("--version", MPS).split()[1] == new

    def replace_mps_pod(self, pod):
        (delete,) = [each for each in blocks(SHARING) if f"name={MPS}" in each]
        with self.undisturbed():
            with client(pod) as pid:
                eventually(lambda: clients(pod) == [pid], "the pod is a client", pause=0.1)
                self.admin.run(delete)
                eventually(lambda: not self.advertised(), "the old MPS pod waits for its client", 180)
                assert clients(pod) == [pid]
            self.wait_until_advertised(MPS)

    def replace_mps_pod_now(self):
        (old,) = self.cluster.plugin_pods(MPS)
        (delete,) = [each for each in blocks(SHARING) if f"name={MPS}" in each]
        self.admin.run(f"{delete.strip()} --grace-period=1")
        eventually(lambda: [each["metadata"]["uid"] != old["metadata"]["uid"]
                            for each in self.cluster.plugin_pods(MPS)] == [True], "only a new MPS pod exists", 180)
        self.wait_until_advertised(MPS)


@pytest.fixture(scope="module")
def last_release(machine):
    """Loads the image of the last release, and returns its chart and its version."""
    checkout = pathlib.Path(os.environ.get("NDP_LAST_RELEASE", "/nonexistent")).resolve()
    reference = checkout / "build/image/reference"
    assert reference.exists(), "NDP_LAST_RELEASE must name a checkout in which `make native-image` has run"
    version = reference.read_text().strip().rpartition(":")[2]
    assert version != machine.version, "both images have the same version; change the version of this checkout first"
    (archive,) = reference.parent.glob(f"ndp-{version}-*.tar")
    machine.load_image(archive)
    return checkout / "deploy/chart", version


@pytest.fixture
def installation(cluster, tmp_path, api, mps):
    cluster.reset_node()
    # As with driver 550, only ndp's stored state says that a GPU needs a reset.
    cluster.sim("boot")
    cluster.sim("set --recovery-action -1")
    # The plugin looks for NVIDIA's hook program on the simulated machine.
    programs = cluster.root / PROGRAMS.relative_to("/")
    programs.mkdir(parents=True, exist_ok=True)
    shutil.copy(PROGRAMS / "nvidia-cdi-hook", programs)
    yield Installation(cluster, tmp_path, api, mps)
    remove_pods(cluster)


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
@pytest.mark.parametrize("mps", [False, True], ids=["whole", "mps"])
def test_pods_claims_fences_and_faults_survive_an_upgrade_and_a_rollback(last_release, cluster, installation):
    chart, last = last_release
    installation.admin.run(install_command().replace("deploy/chart", shlex.quote(str(chart))))
    installation.wait_until_advertised()
    installation.add_pod(claim="old")
    installation.add_fence_and_fault(installation.add_pod())

    installation.change_version(upgrade_command(), last, cluster.version)
    installation.add_fence_and_fault(installation.add_pod(claim="new"))

    installation.change_version(f"helm rollback {OURS} --namespace kube-system", cluster.version, last)
    installation.add_pod()
    remove_pods(cluster)
    eventually(lambda: not installation.prepared_claims(), "the claims of both releases are unprepared")


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
@pytest.mark.parametrize("mps", [True], ids=["mps"])
def test_the_upgrade_alone_hides_a_file_of_the_node_that_a_pod_has_linked_to(last_release, cluster, installation,
                                                                            tmp_path):
    marker, etc = "marker-of-the-node", cluster.dir / f"etc-{tmp_path.name}"
    (cluster.root / "marker").write_text(marker)
    etc.mkdir()
    (etc / "hostname").symlink_to("/driver-root/marker")  # as the MPS container sees the node's file

    def start(name):
        container = main_container({GPU: 1}, volumeMounts=[{"name": "etc", "mountPath": "/etc"}])
        return cluster.pod(name, containers=[container],
                           volumes=[{"name": "etc", "hostPath": {"path": str(etc)}}]).running()

    def on_the_port():
        (plugin,) = cluster.plugin_pods(OURS)
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return "".join(direct.open(f"http://{plugin['status']['podIP']}:9440{path}", timeout=60).read().decode()
                       for path in ("/", "/status.json", "/metrics"))

    def until_on_the_node(words):
        def message():
            return next(each["message"] for each in cluster.api("GET", NODE)["status"]["conditions"]
                        if each["type"] == "GPUHealthy")

        eventually(lambda: words in message(), f"the Node says: {words}", 180, pause=0.5)

    def events_with_marker():
        return {(each["metadata"]["name"], each["count"]) for each in cluster.list(EVENTS) if marker in each["message"]}

    values = tmp_path / "ndp-values.yaml"
    values.write_text(yaml.safe_dump(yaml.safe_load(values.read_text()) | {"agent": {"nodeCondition": True}}))
    installation.admin.run(install_command().replace("deploy/chart", shlex.quote(str(last_release[0]))))
    installation.wait_until_advertised()
    pod = start("first")
    with client(pod, faults=True):
        until_on_the_node(marker)
        assert marker in on_the_port() and marker in event_of(cluster, pod, "MpsNotReady")
        installation.admin.run(upgrade_command())
        cluster.rolled_out(gpus=0)
        eventually(lambda: marker not in json.dumps(cluster.api("GET", NODE)), "the Node has lost it", 180, pause=0.5)
        until_on_the_node("have exited: 1 client")
        assert marker not in on_the_port()
    installation.wait_until_advertised()
    old_events = events_with_marker()

    for mps_pod in "old", "new":
        pod = start(f"beside-{mps_pod}")
        with client(pod, faults=True) as pid:
            listed = f": {pid} (pod {pod.object()['metadata']['uid']})" if mps_pod == "new" else ""
            assert f"have exited: 1 client{listed}. Next step" in event_of(cluster, pod, "MpsNotReady")
            until_on_the_node(f"have exited: 1 client{listed}. Next step")
            assert marker not in on_the_port() + json.dumps(cluster.api("GET", NODE))
            assert (f"{pid} (pod default/{pod.name})" in json.dumps(installation.status())) == (mps_pod == "new")
        installation.wait_until_advertised()
        assert events_with_marker() <= old_events
        if mps_pod == "old":
            installation.replace_mps_pod_now()
    for name, _ in events_with_marker():
        cluster.api("DELETE", f"{EVENTS}/{name}")


@pytest.fixture
def gke(cluster, tmp_path):
    """Gives the node's own / the driver of GKE, and lists it in the loader's cache. The GPUs are the cluster's."""
    def mount(*args):
        subprocess.run(["mount", *args], check=True)

    cluster.reset_node()
    cluster.sim("boot")
    cluster.sim("set --recovery-action -1")
    other = Node(cluster.dir / "gke")
    with contextlib.ExitStack() as undo:
        undo.callback(shutil.rmtree, other.dir)
        GKE_WITH_CACHE.up(other)
        add_to(undo, cluster, pathlib.Path("/home"), [other.root / "home/kubernetes"])
        # The simulated NVML looks for its machine in the directories above it.
        bind(undo, cluster.root / ".ndp-sim", "/home/kubernetes/.ndp-sim")
        add_to(undo, cluster, pathlib.Path("/dev"), list(cluster.root.glob("dev/nvidia*")))
        config, cache = tmp_path / "ld.so.conf", tmp_path / "ld.so.cache"
        config.write_text(f"{pathlib.Path('/etc/ld.so.conf').read_text()}\n{GKE_WITH_CACHE.driver_root}/lib64\n")
        subprocess.run(["/sbin/ldconfig", "-X", "-f", config, "-C", cache], check=True)
        for file in config, cache:
            mount("--bind", file, f"/etc/{file.name}")
            undo.callback(subprocess.run, ["umount", "--lazy", f"/etc/{file.name}"], check=True)
        # By default our pods mount the node's /, which is a shared mount on real nodes.
        mount("--make-shared", "/")
        undo.callback(mount, "--make-private", "/")
        yield GKE_WITH_CACHE.driver_root
        remove_pods(cluster)


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_pods_survive_an_upgrade_and_a_rollback_on_gke(last_release, cluster, gke, tmp_path, api):
    chart, last = last_release
    installation = Installation(cluster, tmp_path, api, mps=False, values={"api": api})
    installation.admin.run(install_command().replace("deploy/chart", shlex.quote(str(chart))))
    installation.wait_until_advertised()
    installation.add_fence_and_fault(installation.add_pod(claim="old"))

    installation.change_version(upgrade_command(), last, cluster.version)
    assert installation.status()["settings"]["driver-root"]["value"] == gke
    new = installation.add_pod(claim="new")
    assert (new.view().root / "usr/bin/nvidia-smi").samefile(f"{gke}/bin/nvidia-smi")

    installation.change_version(f"helm rollback {OURS} --namespace kube-system", cluster.version, last)
    installation.add_pod()
