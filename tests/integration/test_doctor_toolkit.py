"""`ndp doctor` warns of a container toolkit that NVIDIA's security bulletins cover."""

import subprocess

from support.sim.node import BIN
from support.sim.node_kinds import KINDS
from support.sim.pods import Instance

WARNING = "can let a container run code on the node"


def test_only_a_known_version_before_the_fixes_is_a_warning(node):
    KINDS["kubeadm with a hardened toolkit"].up(node)
    Instance(node, "device-plugin", "--device-list-strategy=auto").serve(4)
    link = node.root / "usr/lib64/libnvidia-container.so.1"
    link.parent.mkdir(exist_ok=True)

    def doctor(version):
        link.unlink(missing_ok=True)
        if version:
            link.symlink_to(f"libnvidia-container.so.{version}")
        done = subprocess.run([BIN / "ndp", "doctor", f"--host-root={node.root}", f"--driver-root-ctr-path={node.root}",
                               f"--kubelet-socket={node.kubelet_dir / 'kubelet.sock'}"],
                              capture_output=True, text=True, timeout=60, check=False)
        assert done.returncode == 0, done.stdout
        return " ".join(done.stdout.split())

    for version in "", "1", "1.x.y", "1.19.1", "1.19.10", "1.20.0", "2.0.0":
        assert WARNING not in doctor(version), version
    for version in "1.9.0", "1.17.8", "1.19.0":
        said = doctor(version)
        assert f"version {version} {WARNING}" in said and "install 1.19.1 or later" in said
