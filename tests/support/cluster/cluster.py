"""A whole cluster on one simulated machine: the control plane, and a node whose kubelet and containers are real."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import re
import shutil
import signal
import ssl
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Iterator
from typing import Any

from support import ROOT, endings
from support.containers.node import KUBELET_ROOT, PROGRAMS, Pod, RealNode
from support.sim.node import GPU, eventually

HELM = ROOT / "build/chart/helm"
CHART = ROOT / "deploy/chart"
IMAGES = ROOT / "build/image"
DEBIAN = ROOT / "build/e2e/debian/usr/bin"
# The tests have their own network namespace, so all addresses and ports are free.
API = "https://127.0.0.1"
# The address of the Service `kubernetes`, by which pods find the API server. There is no kube-proxy: the address is the
# host's.
API_SERVICE = "10.96.0.1"
ETCD = "http://127.0.0.1:2379"
NODE_ADDRESS = "10.88.0.1"
TOKEN = "tests"
NODE = "/api/v1/nodes/node"
PODS = "/api/v1/namespaces/default/pods"
EVENTS = "/api/v1/namespaces/default/events"
QUOTAS = "/api/v1/namespaces/default/resourcequotas"
HOOK = f"cdi.nvidiaHookPath={PROGRAMS}/nvidia-cdi-hook"
DAEMONSETS = "/apis/apps/v1/namespaces/kube-system/daemonsets"
OURS = "nvidia-device-plugin"
# The directory `deployments` in a checkout of NVIDIA's device plugin. If set, its manifest and chart are used.
NVIDIA_DEPLOYMENTS = os.environ.get("NVIDIA_DEPLOYMENTS", "")
NETWORK = {
    "cniVersion": "1.0.0", "name": "pods",
    "plugins": [{"type": "bridge", "bridge": "pods", "isDefaultGateway": True,
                 "ipam": {"type": "host-local", "subnet": "10.88.0.0/16", "dataDir": "/run/pod-addresses"}}],
}  # fmt: skip
# A directory of the container's own sysfs stands for /sys/module/nvidia. As on a node, it has the same inode in all
# pods, and another device number in each. The hook runs in the container's root; the file $0 names the directory.
SHOW_MODULE = """set -e
read -r directory <"$0"
[ -d ".$directory" ] || exit 0  # it has another /sys
mount -n -t tmpfs -o mode=0755 modules sys/module
mkdir sys/module/nvidia
mount -n --bind ".$directory" sys/module/nvidia"""
# The same for a container that runs, and may have no program `mount`.
REPLACE_MODULE = """import ctypes, os, sys
libc, MS_BIND = ctypes.CDLL(None), 4096
sys.exit(libc.setns(os.open(f"/proc/{sys.argv[1]}/ns/mnt", os.O_RDONLY), 0)
         or libc.mount(sys.argv[2].encode(), b"/sys/module/nvidia", None, MS_BIND, None))"""


class ClusterPod(Pod):
    """A pod that the API server has, and that the scheduler places."""

    def __init__(self, cluster: Cluster, name: str, spec: dict[str, Any] | None) -> None:
        """Without `spec`, the pod exists already."""
        self.node = cluster
        self.name = self.full_name = name
        if spec is not None:
            cluster.api("POST", PODS, {"metadata": {"name": name}, "spec": spec})

    def remove(self, wait: bool = True) -> None:
        with contextlib.suppress(urllib.error.HTTPError):
            self.node.api("DELETE", f"{PODS}/{self.name}")
        if wait:
            self.gone()

    def gone(self) -> None:
        eventually(lambda: self.name not in self.node.names(PODS), f"pod {self.name} is gone")

    def _reported_status(self) -> dict[str, Any]:
        return self.node.api("GET", f"{PODS}/{self.name}")["status"]

    def _running_container(self) -> str | None:
        """Its ID, once the API server and the kubelet's own list both have it. Either can be behind."""
        both = [self._reported_status()["containerStatuses"][0], self.container_status()]
        ids = {each["containerID"] if "running" in each["state"] else None for each in both}
        return ids.pop() if len(ids) == 1 else None

    def reported_container(self) -> str:
        return eventually(self._running_container, f"pod {self.name} is reported as running", 180)

    def survives(self, container_id: str) -> bool:
        """Waits until another container than this one runs, or the pod has failed."""

        def failed() -> bool:
            return self._reported_status()["phase"] == "Failed"

        eventually(lambda: failed() or self._running_container() not in (None, container_id),
                   f"pod {self.name} runs again or fails", 180)
        return not failed()

    def gpu_nodes(self) -> set[str]:
        """The device nodes of GPUs in its container."""
        return {path for path in self.view().nodes if re.fullmatch(r"/dev/nvidia\d+", path)}


class Cluster(RealNode):
    name = "node"
    logs = ROOT / "build/e2e" / os.environ.get("NDP_CLUSTER_LOGS", "cluster-logs")
    snapshotter = "overlayfs"
    pod_type = ClusterPod
    control_plane = "1.37"  # the programs of another version are in build/e2e/VERSION
    helm_program = HELM
    kubelet_version = ""
    kubelet_root = KUBELET_ROOT
    kubelet_args: tuple[str, ...] = ()  # for its next start

    # -- the cluster ------------------------------------------------------------------------------
    def start(self) -> None:
        # With 16 GPUs, so that no test waits for a free one.
        self.up("hgx-16")
        # Pods that want to see later mounts below the driver root need a shared mount, as / is on most hosts.
        subprocess.run(["mount", "--make-shared", str(self.dir)], check=True)
        self.start_control_plane()
        self.start_controllers()
        (self.dir / "cni").mkdir()
        (self.dir / "cni/pods.conflist").write_text(json.dumps(NETWORK))
        self.module_directories = iter(sorted(pathlib.Path("/sys/class").iterdir()))
        (self.dir / "module").write_text(f"{next(self.module_directories)}\n")
        self.container_hooks = {"createContainer": [{
            "path": "/bin/sh", "args": ["sh", "-c", SHOW_MODULE, str(self.dir / "module")],
            "env": ["PATH=/usr/bin:/bin"]}]}
        self.start_containerd()
        self.image = (IMAGES / "reference").read_text().strip()
        self.version = self.image.rpartition(":")[2]
        (archive,) = IMAGES.glob(f"ndp-{self.version}-*.tar")
        self.load_image(archive)
        # The same image under another name: an upgrade changes nothing else.
        self.ctr("images", "tag", self.image, f"{self.image}-next")
        self.use_kubelet(self.control_plane)

    def start_control_plane(self) -> None:
        """etcd and the API server."""
        # With an address of its own. Otherwise it changes when a pod ends, and the others cannot reach it for a minute.
        for command in ["link add pods address 02:00:00:00:00:01 type bridge",
                        f"address add {NODE_ADDRESS}/16 dev pods", f"address add {API_SERVICE}/32 dev pods",
                        "link set pods up"]:
            subprocess.run(["ip", *command.split()], check=True)
        self._spawn("etcd", f"--data-dir={self.dir / 'etcd'}", f"--listen-client-urls={ETCD}",
                    f"--advertise-client-urls={ETCD}", folder=DEBIAN)
        key = self.dir / "service-accounts.key"
        subprocess.run(["openssl", "genrsa", "-out", str(key), "2048"], check=True, capture_output=True)
        (self.dir / "tokens.csv").write_text(f"{TOKEN},tests,tests,system:masters\n"
                                             f"{self.name},system:node:{self.name},node,system:nodes\n"
                                             "second,system:node:second,second,system:nodes\n")
        self._start_api_server()
        eventually(lambda: "kube-system" in self.names("/api/v1/namespaces"), "the API server has its namespaces", 180)
        self.kubeconfig = self._write_kubeconfig(TOKEN)

    def start_controllers(self) -> None:
        """The scheduler and the controller manager."""
        client = f"--kubeconfig={self.kubeconfig}"
        self.controllers = [
            self._spawn_control("kube-scheduler", client, "--leader-elect=false"),
            self._spawn_control(
                "kube-controller-manager", client, "--leader-elect=false",
                f"--root-ca-file={self.dir / 'certificates/apiserver.crt'}", "--controllers=daemonset-controller,"
                "garbage-collector-controller,root-ca-certificate-publisher-controller,"
                "resourceclaim-controller,device-taint-eviction-controller"
                + (",serviceaccount-controller" if NVIDIA_DEPLOYMENTS else ""))]

    def start_more_controllers(self, names: str) -> subprocess.Popen:
        return self._spawn_control("kube-controller-manager", f"--kubeconfig={self.kubeconfig}", "--secure-port=0",
                                   "--leader-elect=false", f"--controllers={names}")

    def _spawn_control(self, name: str, *args: str) -> subprocess.Popen:
        folder = PROGRAMS if self.control_plane == "1.37" else PROGRAMS.parent / self.control_plane
        return self._spawn(name, *args, folder=folder)

    def upgrade_control_plane(self) -> None:
        """To the newest version, under running pods."""
        for program in self.controllers:
            program.kill()
            program.wait()
        self.control_plane = "1.37"
        self.restart_api_server()
        self.start_controllers()

    def _api_is_ready(self) -> bool:
        request = urllib.request.Request(f"{API}/readyz", headers={"Authorization": f"Bearer {TOKEN}"})
        with urllib.request.urlopen(request, timeout=60, context=ssl._create_unverified_context()) as answer:
            return answer.read() == b"ok"

    def _start_api_server(self) -> None:
        key = self.dir / "service-accounts.key"
        # Pods get a token only if they ask for one, and nodes no taints: the controllers for that do not run.
        self.api_server = self._spawn_control(
            "kube-apiserver", f"--etcd-servers={ETCD}", "--bind-address=0.0.0.0", "--secure-port=443",
            f"--advertise-address={NODE_ADDRESS}", "--endpoint-reconciler-type=none",
            "--service-cluster-ip-range=10.96.0.0/16", f"--cert-dir={self.dir / 'certificates'}",
            f"--token-auth-file={self.dir / 'tokens.csv'}", "--authorization-mode=Node,RBAC",
            "--service-account-issuer=tests", f"--service-account-signing-key-file={key}",
            f"--service-account-key-file={key}", "--allow-privileged=true",
            # For `kubectl exec` and logs. The node's name has no address.
            "--kubelet-preferred-address-types=InternalIP",
            "--enable-admission-plugins=OwnerReferencesPermissionEnforcement",
            # The pods of NVIDIA's chart do not ask for their token.
            "--disable-admission-plugins=TaintNodesByCondition" + ("" if NVIDIA_DEPLOYMENTS else ",ServiceAccount"))
        # It answers earlier, but refuses changes until its caches are filled. And the controller manager exits if it
        # must wait more than 10 s.
        eventually(self._api_is_ready, "the API server is ready", 180)

    def restart_api_server(self) -> None:
        self.api_server.kill()
        self.api_server.wait()
        self._start_api_server()
        eventually(lambda: self.names(PODS) is not None, "the API server answers again", 180)

    def _write_kubeconfig(self, token: str) -> pathlib.Path:
        path = self.dir / f"{token}.kubeconfig"
        path.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "tests",
            "clusters": [{"name": "tests", "cluster": {"server": API, "insecure-skip-tls-verify": True}}],
            "users": [{"name": "tests", "user": {"token": token}}],
            "contexts": [{"name": "tests", "context": {"cluster": "tests", "user": "tests"}}],
        }))  # fmt: skip
        return path

    def use_kubelet(self, version: str, root: pathlib.Path = KUBELET_ROOT) -> None:
        """Changes the kubelet's version or directory, and resets the node."""
        if (version, root) != (self.kubelet_version, self.kubelet_root):
            self.reset_node(version, root)

    def reset_node(self, version: str = "1.37", root: pathlib.Path = KUBELET_ROOT) -> None:
        """Afterwards the kubelet remembers no pod, and the node has no labels of earlier tests."""
        if self.kubelet is not None:
            pods = self.kubelet_root / "pods"
            eventually(lambda: not any(pods.iterdir()), "the volumes of the last pods are unmounted")
            self.stop_kubelet()
            self.api("DELETE", NODE)
            for path in {*KUBELET_ROOT.iterdir(), *self.kubelet_root.iterdir()}:
                shutil.rmtree(path) if path.is_dir() else path.unlink()
        self.kubelet_version, self.kubelet_root = version, root
        self._start_own_kubelet()
        # As Node Feature Discovery labels a node with a GPU.
        labels = {"feature.node.kubernetes.io/pci-10de.present": "true"}
        eventually(lambda: self.label_node(labels), "the node is registered")
        running = self.api("GET", NODE)["status"]["nodeInfo"]["kubeletVersion"]
        assert running.startswith(f"v{version}."), running

    def _start_own_kubelet(self) -> None:
        self.start_kubelet(self.kubelet_version, f"--kubeconfig={self._write_kubeconfig(self.name)}",
                           f"--node-ip={NODE_ADDRESS}", f"--root-dir={self.kubelet_root}", *self.kubelet_args)

    @contextlib.contextmanager
    def powered_off(self) -> Iterator[None]:
        """Kills the kubelet, the plugins and all containers, and removes the CDI files. Then starts the kubelet."""
        assert self.kubelet is not None
        self.kubelet.kill()
        self.kubelet.wait()
        try:
            for plugin in self.plugins:
                plugin.kill()
            self._end_containers()
            for path in [*pathlib.Path("/var/run/cdi").glob("*"), *self.dir.glob("cdi/*")]:
                path.unlink()
            yield
        finally:
            self._start_own_kubelet()

    def load_module_again(self) -> None:
        """As `rmmod nvidia` and `modprobe nvidia`."""
        self.sim("driver gone")
        directory = str(next(self.module_directories))
        (self.dir / "module").write_text(f"{directory}\n")
        for file in pathlib.Path("/run/containerd/io.containerd.runtime.v2.task/k8s.io").glob("*/init.pid"):
            pid = file.read_text()
            if pathlib.Path(f"/proc/{pid}/root/sys/module/nvidia").exists():
                subprocess.run([sys.executable, "-c", REPLACE_MODULE, pid, directory], check=True)
        self.sim("driver back")

    def _end_containers(self) -> None:
        """Kills them, and waits until containerd has no task left."""
        overdue = time.monotonic() + 5

        def ended() -> bool:
            files = [*pathlib.Path("/run/containerd/io.containerd.runtime.v2.task/k8s.io").glob("*/init.pid")]
            for file in files:
                with contextlib.suppress(OSError):
                    os.kill(int(file.read_text()), signal.SIGKILL)
                # containerd can keep a task for ever if the kubelet died in the middle of StartContainer.
                if time.monotonic() > overdue:
                    with contextlib.suppress(AssertionError):  # a slow containerd may have deleted it by now
                        self.ctr("tasks", "delete", file.parent.name)
            return not files

        eventually(ended, "all containers have ended", 180, pause=0.1)

    def label_node(self, labels: dict[str, str | None]) -> dict[str, Any]:
        """Adds labels to the node, and removes those without a value."""
        return self.api("PATCH", NODE, {"metadata": {"labels": labels}})

    def api(self, method: str, path: str, body: dict[str, Any] | None = None, token: str = TOKEN,
            headers: dict[str, str] | None = None) -> dict[str, Any]:
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        request = urllib.request.Request(API + path, json.dumps(body).encode() if body else None,
                                         {"Authorization": f"Bearer {token}", "Content-Type": kind} | (headers or {}),
                                         method=method)
        with urllib.request.urlopen(request, timeout=60, context=ssl._create_unverified_context()) as answer:
            return json.load(answer)

    def list(self, path: str) -> list[dict[str, Any]]:
        return self.api("GET", path)["items"]

    def names(self, path: str) -> set[str]:
        return {each["metadata"]["name"] for each in self.list(path)}

    # -- the plugin -------------------------------------------------------------------------------
    def helm(self, *args: str, ok: bool = True) -> str:
        """Returns the command's output. It must succeed, or fail if not `ok`."""
        env = {"KUBECONFIG": str(self.kubeconfig), "HOME": str(self.dir), "PATH": "/usr/bin:/bin"}
        done = subprocess.run([str(self.helm_program), *args, "--namespace", "kube-system"], env=env,
                              capture_output=True, text=True, timeout=300, check=False)
        assert (done.returncode == 0) == ok, f"helm {args}: {done.stderr}{done.stdout}"
        return done.stdout + done.stderr

    def deploy(self, command: str, *values: str, release: str = OURS, ok: bool = True,
               configs: dict[str, str] | None = None) -> str:
        """`helm install` or `helm upgrade` with this chart; `configs`: the value config.map."""
        if command == "install":
            self.until_no_gpus()
        values = (f"nvidiaDriverRoot={self.dir}/root", *values)
        return self.helm(command, release, str(CHART), *(f"--set={value}" for value in values),
                         f"--set-json=config.map={json.dumps(configs or {})}", ok=ok)

    def plugin_pods(self, daemonset: str) -> list[dict[str, Any]]:
        return [pod for pod in self.list("/api/v1/namespaces/kube-system/pods")
                if pod["metadata"]["ownerReferences"][0]["name"] == daemonset]

    def until_logged(self, daemonset: str, container: str, text: str) -> None:
        """Waits for the text in the log of the only pod. A number alone could be part of a time stamp."""

        def logged() -> bool:
            (pod,) = self.plugin_pods(daemonset)
            logs = pathlib.Path("/var/log/pods").glob(f"*_{pod['metadata']['uid']}/{container}/*.log")
            return any(text in log.read_text(errors="replace") for log in logs)

        eventually(logged, f"{daemonset} has logged {text}", 180, pause=0.1)

    def rolled_out(self, daemonset: str = OURS, gpus: int = 16) -> None:
        """Waits until the newest pod of the plugin is the only one, and the node offers this many GPUs."""

        def done() -> bool:
            plugin = self.api("GET", f"{DAEMONSETS}/{daemonset}")
            status = plugin["status"]
            return (status.get("observedGeneration") == plugin["metadata"]["generation"]
                    and status.get("updatedNumberScheduled") == status.get("numberAvailable") == 1
                    and len(self.plugin_pods(daemonset)) == 1 and self.offered_gpus() == gpus)

        eventually(done, f"{daemonset} is rolled out", 180)

    def offered_gpus(self) -> int:
        return int(self.api("GET", NODE)["status"]["allocatable"].get(GPU, 0))

    def until_no_gpus(self) -> None:
        """Helm refuses an installation while the Node still lists the GPUs of a removed plugin."""

        def allocatable() -> dict[str, str]:
            return self.api("GET", NODE)["status"].get("allocatable", {})

        eventually(lambda: all(count == "0" for name, count in allocatable().items() if name.startswith("nvidia.com/")),
                   "the node has no allocatable GPUs", 180)

    def removed(self, daemonset: str = OURS) -> None:
        eventually(lambda: not self.plugin_pods(daemonset), f"{daemonset} has no pods")

    @contextlib.contextmanager
    def untouched(self, *pods: ClusterPod) -> Iterator[None]:
        """Checks that running pods keep their containers and GPUs."""
        before = [(pod.container_status()["containerID"], pod.gpu_nodes()) for pod in pods]
        yield
        assert before == [(pod.container_status()["containerID"], pod.gpu_nodes()) for pod in pods]

    def clean(self) -> None:
        """Removes all pods, plugins and their files between tests."""
        self.pods.clear()
        crashes = self.crashes()
        self.api("DELETE", PODS)
        eventually(lambda: not self.names(PODS), "the pods are gone", 180)
        for release in self.helm("list", "--short").split():
            self.helm("uninstall", release)
        for daemonset in self.names(DAEMONSETS):
            self.api("DELETE", f"{DAEMONSETS}/{daemonset}")
        # After a restart of the API server, the garbage collector can take a minute to connect again.
        eventually(lambda: not self.names("/api/v1/namespaces/kube-system/pods"), "the plugins are gone", 180)
        # Helm refuses an installation beside these, and the kubelet deletes them only after a delay.
        if "/apis/resource.k8s.io/v1" in self.api("GET", "/")["paths"]:
            self.api("DELETE", f"/apis/resource.k8s.io/v1/resourceslices?fieldSelector=spec.nodeName%3D{self.name}")
        for path in pathlib.Path("/var/run/cdi").glob("*"):
            path.unlink()
        assert not crashes

    def crashes(self) -> list[str]:
        """Of the containers of ndp's pods. The kubelet starts them again, so a test may not notice."""
        return [f"{container['name']} of {pod['metadata']['name']} ended by {crash}"
                for pod in self.list("/api/v1/namespaces/kube-system/pods")
                for kind in ("initContainerStatuses", "containerStatuses") for container in pod["status"].get(kind, [])
                for state in ("state", "lastState")
                if (crash := endings.crash_in(container.get(state, {}).get("terminated", {}).get("exitCode")))]

    def save_state(self, folder: pathlib.Path) -> None:
        super().save_state(folder)
        for group, kinds in {"api": ["nodes", "pods", "events"],
                             "apis/resource.k8s.io": ["resourceslices", "resourceclaims"]}.items():
            for kind in kinds:
                (folder / f"{kind}.json").write_text(json.dumps(self.list(f"/{group}/v1/{kind}"), indent=1))

    def plugin_logs(self) -> str:
        logs = sorted(pathlib.Path("/var/log/pods").glob("kube-system_*/*/*.log"), key=lambda log: log.stat().st_mtime)
        return "\n".join(f"---- {log}\n{log.read_text(errors='replace')[-4000:]}" for log in logs[-4:])

    def warnings(self) -> str:
        events = self.list("/api/v1/events")
        return "\n".join(f"{event['involvedObject'].get('name')}: {event['message']}" for event in events
                         if event.get("type") == "Warning")  # fmt: skip
