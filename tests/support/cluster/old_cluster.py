"""The test cluster with the programs of an older Kubernetes, and its default controllers and admission plugins."""

import json
import pathlib
import subprocess

from support import ROOT
from support.cluster.cluster import CHART, Cluster
from support.containers import image
from support.containers.node import CONTAINERD, PROGRAMS

# The Debian release that has the containerd for each. `make older-test` names the other versions.
DEBIAN = {"1.25": "bookworm", "1.31": "trixie"}


class OldCluster(Cluster):
    def __init__(self, folder: pathlib.Path, cgroup: str, version: str) -> None:
        super().__init__(folder, cgroup)
        self.control_plane = version
        self.old_programs = PROGRAMS.parent / version
        self.helm_program = self.old_programs / "helm"
        self.old_runtime = PROGRAMS.parent / DEBIAN[version] / "usr/bin"
        # containerd must find its own shim.
        self.enter = ("env", f"PATH={self.old_runtime}:{PROGRAMS}:/usr/sbin:/usr/bin:/sbin:/bin")
        self.logs = ROOT / f"build/e2e/cluster-logs-{version}"

    def _spawn(self, name: str, *args: str, folder: pathlib.Path = PROGRAMS) -> subprocess.Popen:
        if name == "containerd":
            args, folder = ("--config", str(self._write_containerd_config())), self.old_runtime
        if name.startswith("kubelet"):
            name, folder = "kubelet", self.old_programs
            args = (*args, f"--container-runtime-endpoint=unix://{CONTAINERD}")
        if name == "kube-controller-manager":
            args = (*args, f"--service-account-private-key-file={self.dir / 'service-accounts.key'}")
        args = tuple(arg for arg in args if not arg.startswith(("--controllers=", "--disable-admission-plugins=")))
        return super()._spawn(name, *args, folder=folder)

    def ctr(self, *args: str) -> str:
        # containerd 1.6 has no transfer service.
        return super().ctr(*args[:2], *(["--local"] if args[:2] == ("images", "tag") else []), *args[2:])

    def _write_containerd_config(self) -> pathlib.Path:
        """As that of `start_containerd`, in version 2. The simulated libraries find their machine in all pods."""
        path = self.dir / "old-containerd.toml"
        cri = 'plugins."io.containerd.grpc.v1.cri"'
        path.write_text(f"""version = 2
root = "{self.dir}/containerd"
state = "/run/containerd"
[grpc]
address = "{CONTAINERD}"
[{cri}]
sandbox_image = "{image.NAME}"
restrict_oom_score_adj = true
disable_apparmor = true
{"" if self.control_plane == "1.25" else "enable_cdi = true"}
[{cri}.cni]
bin_dir = "{ROOT}/build/e2e/debian/usr/lib/cni"
conf_dir = "{self.dir}/cni"
[{cri}.containerd]
snapshotter = "{self.snapshotter}"
default_runtime_name = "runc"
[{cri}.containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
base_runtime_spec = "{self.dir}/spec.json"
""")
        return path

    def install(self, release: str, **values: object) -> str:
        """Installs or upgrades the chart. Helm 3.9 has no --set-json."""
        file = self.dir / "ndp-values.yaml"
        file.write_text(json.dumps(values))
        return self.helm("upgrade", "--install", release, str(CHART), "-f", str(file))
