"""The .deb in a new Debian system with a running systemd, on a simulated node."""

import contextlib
import os
import pathlib
import shutil
import signal
import subprocess

import pytest

from support import ROOT
from support.shipped.dist import DIST, VERSION
from support.sim.node import LIMIT_S, eventually

KUBELETS = ["kubelet", "k3s", "k3s-agent", "rke2-server", "rke2-agent", "k0sworker", "k0scontroller"]


class System:
    def __init__(self, root, node):
        self.root, self.node, self.pid = root, node, 0

    @contextlib.contextmanager
    def booted(self):
        mounts = [line.split() for line in pathlib.Path("/proc/mounts").read_text().splitlines()]
        cgroup = pathlib.Path(next(each[1] for each in mounts if each[2] == "cgroup2")) / f"ndp-package.{os.getpid()}"
        cgroup.mkdir()
        (self.node.dir / "booted").unlink(missing_ok=True)
        outer = subprocess.Popen([ROOT / "tests/package/boot.sh", self.root, self.node.dir, cgroup],
                                 stdin=subprocess.DEVNULL)
        try:
            eventually((self.node.dir / "booted").exists, "systemd runs")
            (self.pid,) = {int(pid) for pid in (cgroup / "init.scope/cgroup.procs").read_text().split()
                           if is_first_process(pid)}
            try:
                yield
            finally:
                print(self.run("journalctl --boot --lines=60 || true"))
                os.kill(self.pid, signal.SIGKILL)
                outer.wait(LIMIT_S)
        finally:
            outer.kill()
            outer.wait()
            subprocess.run([ROOT / "tests/e2e/cgroup.sh", "remove", f"/{cgroup.name}"], check=True)

    def run(self, script):
        done = subprocess.run(["nsenter", f"--target={self.pid}", "--mount", "--pid", "--net", "sh", "-ec", script],
                              env={"PATH": "/usr/sbin:/usr/bin"}, stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
                              text=True, timeout=3 * LIMIT_S, check=False)
        assert done.returncode == 0, done.stdout
        return done.stdout.strip()

    def add_unit(self, name, command):
        units = self.root / "etc/systemd/system"
        (units / f"{name}.service").write_text(
            f"[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=-/bin/sh -c '{command}'\n")
        (units / f"multi-user.target.wants/{name}.service").symlink_to(f"../{name}.service")

    def show(self, unit, key):
        return self.run(f"systemctl show --value --property={key} {unit}")

    def until_active(self, unit):
        eventually(lambda: self.show(unit, "ActiveState") == "active", f"{unit} is active", pause=0.1)


def is_first_process(pid):
    with contextlib.suppress(OSError):
        return f"NSpid:\t{pid}\t1\n" in pathlib.Path(f"/proc/{pid}/status").read_text()
    return False


@pytest.fixture
def system(node, tmp_path):
    root = tmp_path / "root"
    subprocess.run([ROOT / "tools/debian-root.sh", "bookworm", root, "--variant=essential", "--include=systemd"],
                   check=True)
    made = System(root, node)
    made.add_unit("booted", "touch /srv/node/booted")
    yield made
    shutil.rmtree(root)


def test_install_upgrade_boot_and_remove(node, system):
    node.up()
    node.start_kubelet()
    shutil.copy(DIST / f"ndp-{VERSION}-amd64.deb", system.root / "ndp.deb")
    (system.root / "etc/ndp").mkdir()
    environment = system.root / "etc/ndp/environment"
    environment.write_text("HOST_ROOT=/srv/node/root\n")

    with system.booted():
        policy = "/usr/sbin/policy-rc.d"
        system.run(f"printf '#!/bin/sh\\nexit 101\\n' >{policy}; chmod +x {policy}; dpkg --install /ndp.deb")
        assert system.show("ndp", "ActiveState") == "inactive"
        # Earlier releases all had version 0.1.0, and the time of their commit.
        system.run("dpkg-deb -R /ndp.deb /old;"
                   "sed -i 's/^Version:.*/Version: 0.1.0-29991231235959/' /old/DEBIAN/control;"
                   "dpkg-deb -Znone --build /old /old.deb")
        system.run(f"rm {policy}; dpkg --purge ndp; dpkg --install /old.deb; kubectl-ndp --help")
        assert system.run("systemd-analyze verify --man=no ndp.service ndp-wait.service") == ""
        node.wait_for(allocatable=8)
        assert "libcuda.so" in str(node.allocate(1)["response"]["mounts"])

        node.until_heard(5)
        system.run("ndp health fence 6 --reason RMA-4711; echo '# mine' >>/etc/ndp/config.yaml; systemctl reload ndp")
        node.wait_for(allocatable=6)
        before = system.show("ndp", "MainPID")
        system.run("dpkg --refuse-downgrade --install /ndp.deb; grep mine /etc/ndp/config.yaml")
        assert system.run("dpkg-query --show ndp").startswith(f"ndp\t{VERSION}-")
        assert system.show("ndp", "MainPID") not in (before, "0")
        status = system.run("ndp status || true")
        assert "RMA-4711" in status and "XID 79" in status
        node.wait_for(allocatable=6)
        reloads = "journalctl --sync; journalctl --boot --output=cat _PID=1 | grep -x Reloading. || true"
        assert not system.run(reloads)

    system.add_unit("nvidia-fabricmanager", "until [ -e /run/fabric ]; do sleep 0.1; done")
    for name in KUBELETS:
        system.add_unit(name, f"ndp status >/run/{name}.saw")
    with system.booted():
        assert system.show("ndp", "ActiveState") == "inactive"
        assert "nvidia-mig-manager.service" in system.show("ndp", "After").split()
        assert "ndp.service" not in system.show("multi-user.target", "After").split()
        system.run("touch /run/fabric")
        for name in KUBELETS:
            system.until_active(name)
            assert "RMA-4711" in system.run(f"cat /run/{name}.saw")

    # The fabric manager hangs.
    environment.write_text(environment.read_text() + "NDP_WAIT_SECONDS=1\n")
    with system.booted():
        system.until_active("kubelet")
        system.run("touch /run/fabric")
        system.until_active("ndp")

        system.run("dpkg --purge ndp")
        node.wait_for(allocatable=0)
        assert not system.run("find /etc/systemd /usr/bin -name 'ndp*'") and not system.run(reloads)
        assert (node.kubelet_dir / ".ndp-cuda-links-v1/lib64/libcuda.so.1").is_symlink()  # pods have mounted it
        assert "RMA-4711" in (node.kubelet_dir / ".ndp-health").read_text()
        assert system.show("kubelet", "ActiveState") == "active"
        assert system.run(f"systemctl daemon-reload; {reloads}")
