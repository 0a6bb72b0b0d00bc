"""A real kubelet, containerd and runc on a booted Machine, with ndp's container as the chart renders it.

    node = ContainerNode(machine.boot("550", gpus=4))
    node.install()
    printed, devices = node.result(node.job({GPU: 2}))      # of `nvidia-smi -L`
"""

import json
import os
import pathlib
import re
import shutil
import subprocess
import urllib.request
from typing import Any

import yaml

from support import ROOT
from support.containers.node import CONTAINERD, KUBELET_ROOT, POD_LIMIT_S, PROGRAMS, Pod, RealNode
from support.realnvml import images, isolation
from support.realnvml.isolation import mount
from support.realnvml.machine import NULL, WORK, Machine, make_node, uuid, write
from support.sim.dra import Dra
from support.sim.node import eventually

HOOK = pathlib.Path(__file__).with_name("container-hook.sh")
TOOLKIT_CONFIG = pathlib.Path("/etc/nvidia-container-runtime/config.toml")
# A kubelet would set these for the whole machine.
KERNEL_SETTINGS = {"vm/overcommit_memory": 1, "vm/panic_on_oom": 0, "kernel/panic": 10, "kernel/panic_on_oops": 1,
                   "kernel/keys/root_maxkeys": 1000000, "kernel/keys/root_maxbytes": 25000000}


def install_toolkit(mode: str = "auto") -> None:
    """NVIDIA's runtime and CDI hook. The legacy mode also needs a /usr/bin/nvidia-container-runtime-hook."""
    for name in "nvidia-container-runtime", "nvidia-cdi-hook":
        shutil.copy(PROGRAMS / name, "/usr/bin")
    write(TOOLKIT_CONFIG, f"""accept-nvidia-visible-devices-envvar-when-unprivileged = true
[nvidia-container-cli]
ldconfig = "@/sbin/ldconfig"
[nvidia-container-runtime]
mode = "{mode}"
[nvidia-ctk]
path = "/usr/bin/nvidia-cdi-hook"
""")
    (WORK / "nvidia.toml").unlink(missing_ok=True)
    (WORK / "nvidia.toml").symlink_to(TOOLKIT_CONFIG)


def _pod_spec(template: str, values: dict[str, Any]) -> dict[str, Any]:
    """Of the first DaemonSet in this template of the chart."""
    image = dict(zip(["repository", "tag"], images.NDP.split(":"), strict=True))
    rendered = subprocess.check_output(
        [ROOT / "build/chart/helm", "template", "ndp", ROOT / "deploy/chart", "--namespace=kube-system",
         "--kube-version=1.34.3", f"--show-only=templates/{template}", "--values=-"],
        input=json.dumps(values | {"image": image}), text=True)
    daemon_set = next(each for each in yaml.safe_load_all(rendered) if each and each["kind"] == "DaemonSet")
    return daemon_set["spec"]["template"]["spec"]


class ContainerNode(RealNode):
    snapshotter = "overlayfs"

    def __init__(self, machine: Machine, runtime: str = "runc") -> None:
        """`runtime` is containerd's default. "nvidia" needs install_toolkit()."""
        super().__init__(WORK, isolation.cgroup)
        self.root = pathlib.Path("/")
        self.uuids = [uuid(gpu) for gpu in range(machine.count)]
        self.ndp_pod: Pod | None = None
        self._prepare_host()
        self.start_containerd(runtime)
        self.load_image(images.make(self.dir))
        self.start_kubelet("1.34")

    def _prepare_host(self) -> None:
        subprocess.run([ROOT / "tests/e2e/cgroup.sh", "make", self.cgroup], check=True)
        subprocess.run(["ldconfig", "-X"], check=True)
        for folder in self.kubelet_dir, "/dev/pts":
            os.makedirs(folder)
        mount("standin", "/dev/pts", "devpts", options="newinstance,ptmxmode=666")
        os.symlink("pts/ptmx", "/dev/ptmx")
        # The kubelet would take the records out of the FIFO. So on this node, XIDs come only as events.
        os.unlink("/dev/kmsg")
        make_node("kmsg", *NULL)
        for name, value in KERNEL_SETTINGS.items():
            mount(write(self.dir / "settings" / name, f"{value}\n"), f"/proc/sys/{name}", flags=isolation.BIND)
        mount("", "/", flags=isolation.RECURSIVE | isolation.SHARED)

    def start_containerd(self, runtime: str = "runc") -> None:
        spec = json.loads(self.ctr("oci", "spec")) | {"hooks": {"prestart": [{"path": str(HOOK)}]}}
        del spec["process"]["rlimits"]  # as containerd does if it has no base spec
        cri = "plugins.'io.containerd.cri.v1.runtime'"
        programs = {"runc": shutil.which("runc"), "nvidia": shutil.which("nvidia-container-runtime")}
        runtimes = "".join(f"""[{cri}.containerd.runtimes.{name}]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "{write(self.dir / 'spec.json', json.dumps(spec))}"
options = {{ BinaryName = "{program}" }}
""" for name, program in programs.items() if program)
        config = write(self.dir / "containerd.toml", f"""version = 3
root = "{self.dir}/containerd"
[plugins.'io.containerd.cri.v1.images'.pinned_images]
sandbox = "{images.PLAIN}"
[{cri}]
restrict_oom_score_adj = true
disable_apparmor = true
containerd.default_runtime_name = "{runtime}"
{runtimes}""")
        self.containerd = self._spawn("containerd", "--config", str(config))
        eventually(self.ctr_ready, "containerd answers", pause=0.1)

    # -- ndp's pod --------------------------------------------------------------------------------
    def install(self, config: dict[str, Any] | None = None, wait: bool = True,
                mounts: dict[str, Any] | None = None, **values: Any) -> Pod:
        """The plugin's container of the chart's DaemonSet, as a static pod that replaces the last one.

        `config` is the default file of config.map. `mounts` has more directories of the node, by their paths in
        the container. There is no API server, and so no agent.
        """
        mounts = dict(mounts or {})
        if self.ndp_pod:
            self.ndp_pod.remove()
        if config:
            values["config"] = {"map": {"default": yaml.safe_dump({"version": "v1"} | config)}}
        spec = _pod_spec("daemonset.yaml", values)
        main = spec["containers"][0] | {"name": "main"}
        main["env"] = [each for each in main["env"]
                       if not re.match("AGENT_DIR|CONFIG|DEFAULT_CONFIG|FALLBACK", each["name"])]
        if "/run/ndp" in mounts:
            main["env"].append({"name": "AGENT_DIR", "value": "/run/ndp"})
        if config:
            mounts["/config"] = write(self.dir / "config/config.yaml", values["config"]["map"]["default"]).parent
            main["env"].append({"name": "CONFIG_FILE", "value": "/config/config.yaml"})
        volumes = [each for each in spec["volumes"] if "hostPath" in each]
        names = {each["name"] for each in volumes}
        main["volumeMounts"] = [each for each in main["volumeMounts"]
                                if each["name"] in names and each["mountPath"] not in mounts]
        for number, (inside, outside) in enumerate(mounts.items()):
            volumes.append({"name": f"more{number}", "hostPath": {"path": str(outside)}})
            main["volumeMounts"].append({"name": f"more{number}", "mountPath": inside})
        first = [each for each in spec.get("initContainers", []) if each["name"] == "device-nodes"]
        self.ndp_pod = self.pod("ndp", containers=[main], initContainers=first, volumes=volumes,
                                terminationGracePeriodSeconds=5)
        self.pods.remove(self.ndp_pod)
        if wait:
            self.ndp_pod.running()
            self.until_settled()
        return self.ndp_pod

    def install_dra(self, config: dict[str, Any] | None = None, wait: bool = True, **values: Any) -> Dra:
        """The same with DRA. The test plays the agent and the kubelet's part of DRA.

        Without `wait`, the test also registers the plugin.
        """
        dra = Dra(self)
        dra.others = set(dra.registry.glob("*.sock"))
        mounts = {"/run/ndp": dra.agent, str(KUBELET_ROOT / "plugins_registry"): dra.registry}
        self.install(config, wait=False, mounts=mounts | values.pop("mounts", {}), api="dra", **values).running()
        if wait:
            dra.register()
            eventually(dra.devices, "it offers devices")
        return dra

    def install_mps(self) -> Pod:
        """The chart's MPS pod. It takes its configuration from the plugin."""
        spec = _pod_spec("mps.yaml", {"mps": {"enabled": True}})
        spec["containers"][0]["name"] = "main"
        fields = {key: spec[key] for key in ("initContainers", "containers", "volumes", "hostPID")}
        return self.pod("mps", **fields).running()

    def status(self) -> dict[str, Any]:
        with urllib.request.urlopen("http://127.0.0.1:9440/status.json", timeout=10) as answer:
            return json.load(answer)

    def until_settled(self) -> None:
        """Waits until the kubelet has the Healthy devices of ndp's pod."""

        def settled() -> bool:
            resources, advertised = self.status()["resources"], self.advertised()
            return bool(resources) and all(
                each["registration"]["streams"] > 0 and advertised.get(each["name"], [])
                == sorted(device["id"] for device in each["devices"] if device["health"] == "Healthy")
                for each in resources)

        # If lists come together, the kubelet may write the older state last. The plugin repeats its lists after 60 s.
        eventually(settled, "the kubelet has ndp's lists", 120, pause=0.1)

    def inside(self, pod: Pod, command: str) -> tuple[int, str]:
        """The exit status and output of a shell command in the pod's container."""
        self.made += 1
        return self._ctr_shell("task", "exec", "--exec-id", f"exec-{self.made}", pod.view().id, command=command)

    def ndp(self, *args: str, ok: bool = True) -> str:
        """A command in ndp's pod."""
        assert self.ndp_pod
        code, output = self.inside(self.ndp_pod, " ".join(["ndp", *args]))
        assert (code == 0) == ok, f"ndp {args}: exit {code}: {output}"
        return output

    def _ctr_shell(self, *args: str, command: str) -> tuple[int, str]:
        done = subprocess.run([PROGRAMS / "ctr", "--address", CONTAINERD, "-n", "k8s.io", *args, "sh", "-c", command],
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, stdin=subprocess.DEVNULL, text=True,
                              timeout=POD_LIMIT_S, check=False,
                              env=os.environ | {"CONTAINERD_SUPPRESS_DEPRECATION_WARNINGS": "1"})
        return done.returncode, done.stdout.strip()

    # -- other pods -------------------------------------------------------------------------------
    def job(self, limits: dict[str, int], command: str = "nvidia-smi -L", image: str = images.PLAIN,
            env: dict[str, str] | None = None, **more: Any) -> Pod:
        """Starts a pod that runs the command, prints END and its exit status, and then sleeps."""
        main = {"name": "main", "image": image, "resources": {"limits": limits},
                "command": ["sh", "-c", f"trap exit TERM; {command}; echo END $?; sleep 9999 & wait"],
                "env": [{"name": name, "value": value} for name, value in (env or {}).items()], **more}
        return self.pod("job", containers=[main], restartPolicy="Never")

    def result(self, job: Pod) -> tuple[str, list[str]]:
        """What it printed or why it did not start, and the UUIDs that the kubelet gave it."""

        def ended() -> str:
            logs = pathlib.Path("/var/log/pods").glob(f"default_{job.full_name}_*/main/0.log")
            printed = "".join(line.split(" ", 3)[3] for log in logs for line in log.read_text().splitlines(True))
            if "END " in printed:
                return printed.strip()
            status = job.status()
            state = status.get("containerStatuses", [{}])[0].get("state", {})
            failure = state.get("terminated") or state.get("waiting", {})
            if "Error" in failure.get("reason", ""):
                return f"{failure['reason']}: {failure.get('message')}"
            return f"{status.get('reason')}: {status.get('message')}" if status.get("phase") == "Failed" else ""

        said = eventually(ended, f"{job.name} prints", POD_LIMIT_S, pause=0.1)
        checkpoint = json.loads((self.kubelet_dir / "kubelet_internal_checkpoint").read_text())
        uid = job.object()["metadata"]["uid"]
        return said, sorted({id.split("::")[0] for each in checkpoint["Data"]["PodDeviceEntries"] or []
                             if each["PodUID"] == uid for ids in each["DeviceIDs"].values() for id in ids})

    def run_with_cdi(self, names: list[str], command: str = "nvidia-smi -L") -> tuple[int, str]:
        """A container with these CDI devices, as a kubelet asks for after Prepare. Its exit status and output."""
        # Only containers of the kubelet get the hook from containerd.
        write("/var/run/cdi/kernel.json", json.dumps({"cdiVersion": "0.5.0", "kind": "ndp.test/kernel", "devices": [
            {"name": "module", "containerEdits": {"hooks": [{"hookName": "prestart", "path": str(HOOK)}]}}]}))
        self.made += 1
        return self._ctr_shell("run", "--rm", f"--cgroup={self.cgroup}/claim-{self.made}",
                               *(f"--device={name}" for name in ["ndp.test/kernel=module", *names]),
                               images.PLAIN, f"claim-{self.made}", command=command)
