"""A cluster whose node is a whole Linux machine under qemu. The control plane runs outside."""

from __future__ import annotations

import contextlib
import json
import os
import pathlib
import shutil
import subprocess
from collections.abc import Iterator
from typing import Any

from support import ROOT
from support.cluster.cluster import API, CHART, IMAGES, NODE, NODE_ADDRESS, OURS, PODS, Cluster
from support.containers.node import Pod
from support.sim.node import eventually
from support.vm import disk

# These are also in the files of guest/.
ADDRESS = "10.88.0.2"
POD_ADDRESSES = "10.89.0.0/24"
# Only a failing test waits this long.
COMMAND_LIMIT_S = 900
# Prints the nodes that open. It makes those that the container lacks, so only the cgroup can deny them.
OPEN_NODES = """
while [ $# -gt 0 ]; do
  path=$1
  [ -e $path ] || { path=/dev/made-$2-$3; [ -e $path ] || mknod $path c $2 $3 || exit; }
  if true 2>/dev/null <$path; then echo $path; fi
  shift 3
done
"""


class Guest(Cluster):
    logs = ROOT / "build/vm/logs"

    # -- the machine ------------------------------------------------------------------------------
    def start(self) -> None:
        self.start_control_plane()
        self.start_controllers()
        for command in ["tuntap add guest mode tap", "link set guest master pods up",
                        f"route add {POD_ADDRESSES} via {ADDRESS}"]:
            subprocess.run(["ip", *command.split()], check=True)
        subprocess.run(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", self.dir / "key"], check=True)
        kubeconfig = self._write_kubeconfig(self.name)
        kubeconfig.write_text(kubeconfig.read_text().replace(API, f"https://{NODE_ADDRESS}"))
        version = (IMAGES / "reference").read_text().strip().rpartition(":")[2]
        disk.make(self.dir, {"root/.ssh/authorized_keys": self.dir / "key.pub", "etc/kubernetes/kubeconfig": kubeconfig,
                             "root/ndp.deb": ROOT / f"build/dist/ndp-{version}-amd64.deb",
                             "root/ndp.tar": IMAGES / f"ndp-{version}-amd64.tar"})
        self.power_on()
        self.run("ctr -n k8s.io images import --local sandbox.tar && ctr -n k8s.io images import --local ndp.tar")
        eventually(lambda: any(each["type"] == "Ready" and each["status"] == "True"
                               for each in self.api("GET", NODE)["status"]["conditions"]), "the node is ready")

    def power_on(self) -> None:
        (kernel,) = disk.BASE.glob("kernel/boot/vmlinuz-*")
        # It needs no /dev/kvm. With cache=unsafe, what the guest has written still outlives qemu.
        # With high-resolution timers, Go's runtimes cause many context switches, which are slow to emulate.
        self.qemu = self._spawn(
            "qemu-system-x86_64", "-accel", "tcg", "-smp", "1", "-m", "2560", "-nodefaults", "-display", "none",
            "-no-reboot", "-serial", "stdio", "-kernel", str(kernel),
            "-append", "root=/dev/nvme0n1 rw console=ttyS0 quiet panic=1 mitigations=off net.ifnames=0 no_timer_check"
            " highres=off",
            "-drive", f"file={self.dir / 'disk'},format=raw,if=none,id=disk,cache=unsafe",
            "-device", "nvme,drive=disk,serial=disk", "-device", "virtio-rng-pci",
            "-netdev", "tap,id=net,ifname=guest,script=no,downscript=no",
            "-device", "virtio-net-pci,netdev=net,romfile=", folder=pathlib.Path("/usr/bin"))

        def answers() -> bool:
            assert self.qemu.poll() is None, (self.dir / "qemu-system-x86_64.log").read_text(errors="replace")
            return self._ssh("true").returncode == 0

        eventually(answers, "the guest answers", 180, pause=1)
        self.run("systemctl is-system-running --wait || { systemctl --failed; exit 1; }")

    def reboot(self) -> None:
        self._ssh("systemctl reboot")  # the connection may end before the answer
        self.qemu.wait(COMMAND_LIMIT_S)
        self._power_on_again()

    def cut_power(self) -> None:
        """The guest loses what it has not written to its disk, and boots again."""
        self.qemu.kill()
        self.qemu.wait()
        self._power_on_again()

    def _power_on_again(self) -> None:
        self._ssh("", "-O", "exit")
        self.power_on()

    @contextlib.contextmanager
    def without_api_server(self) -> Iterator[None]:
        """Meanwhile a kubelet that starts does not learn of its pods."""
        rule = f"to {ADDRESS} ipproto tcp sport 443 blackhole".split()
        subprocess.run(["ip", "rule", "add", *rule], check=True)
        try:
            yield
        finally:
            subprocess.run(["ip", "rule", "delete", *rule], check=True)

    def _ssh(self, script: str, *options: str) -> subprocess.CompletedProcess[str]:
        settings = ["BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=error",
                    "ConnectTimeout=60", "ControlMaster=auto", "ControlPath=/run/guest", "ControlPersist=yes"]
        command = ["ssh", "-F", "none", "-i", str(self.dir / "key"), *(f"-o{each}" for each in settings), *options,
                   f"root@{ADDRESS}", f"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin; {script}"]
        return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, text=True,
                              timeout=COMMAND_LIMIT_S, check=False)

    def run(self, script: str) -> str:
        """Runs shell commands in the guest. They must succeed."""
        done = self._ssh(script)
        assert done.returncode == 0, f"{script}: {done.stderr}{done.stdout}"
        return done.stdout

    def forward(self, address: str) -> None:
        """Makes a server at 127.0.0.1 answer there in the guest too."""
        done = self._ssh("true", "-R", f"{address}:{address}")
        assert done.returncode == 0, done.stderr

    def sim(self, command: str, *args: str, ok: bool = True) -> str:
        return self.run(f"/opt/sim/ndp-sim {command} --dir /var/lib/machine {' '.join(args)}")

    def log_xid(self, gpu: int, xid: int) -> None:
        """Only the kernel's log has it; the driver sends no event."""
        address = self.gpus()[gpu]["pci"].removesuffix(".0")
        self.run(f"printf 'NVRM: Xid (PCI:{address}): {xid}, a fault' >/sys/module/nvidia/parameters/log")

    # -- the cluster ------------------------------------------------------------------------------
    def shell(self, script: str, stdin: str = "") -> str:
        """Runs commands as the cluster's user would, in the project's directory. They must succeed."""
        path = f"{pathlib.Path(os.environ['NDP_KUBECTL']).parent}:{ROOT / 'build/chart'}:/usr/bin:/bin"
        done = subprocess.run(["bash", "-ec", script], cwd=ROOT, input=stdin, capture_output=True, text=True,
                              env={"KUBECONFIG": str(self.kubeconfig), "HOME": str(self.dir), "PATH": path},
                              timeout=COMMAND_LIMIT_S, check=False)
        assert done.returncode == 0, f"{script}: {done.stderr}{done.stdout}"
        return done.stdout

    def install(self, values: dict[str, Any]) -> None:
        """Installs or upgrades the chart."""
        self.label_node({"nvidia.com/gpu.present": "true"})
        self.shell(f"helm upgrade --install {OURS} '{CHART}' --namespace kube-system --values -", json.dumps(values))

    def kubelet_pods(self) -> list[dict[str, Any]]:
        """From the API server, because each request to the guest slows it down."""
        return self.list(PODS)

    def opened_by(self, pod: Pod) -> set[str]:
        """The nodes of the driver that the pod can open, of those that give access to a GPU."""
        nodes = self.run("find /dev/nvidia* -type c ! -name nvidia-modeset ! -name nvidia-uvm-tools"
                         " -exec stat -c '%n %Hr %Lr' {} +").split()
        return set(self.shell(f"kubectl exec -i {pod.name} -- sh -s {' '.join(nodes)}", OPEN_NODES).split())

    def remove_pods(self) -> None:
        self.pods.clear()
        self.api("DELETE", PODS)
        eventually(lambda: not self.names(PODS), "the pods are gone", 180)

    def diagnosis(self) -> str:
        logs = self._ssh("tail -n 40 /var/log/pods/kube-system_*/*/*.log; journalctl -b -u ndp;"
                         " journalctl -n 60 -u kubelet").stdout
        return f"{logs}\n---- events\n{self.warnings()}"

    def _copy_logs(self, folder: pathlib.Path) -> None:
        for log in self.dir.glob("*.log"):
            shutil.copy(log, folder)

    def save_state(self, folder: pathlib.Path) -> None:
        super().save_state(folder)
        for name, command in {"journal": "journalctl", "pods": "tail -n +1 /var/log/pods/*/*/*.log"}.items():
            (folder / f"{name}.log").write_text(self._ssh(command).stdout)

    def close(self) -> None:
        super().close()
        (self.dir / "disk").unlink(missing_ok=True)
