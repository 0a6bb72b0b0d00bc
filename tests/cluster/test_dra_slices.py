"""The API server takes the slices of every simulated machine, also with MIG devices and taints.

Plugin and agent run on the host here, for a Node object that has no kubelet.
"""

import concurrent.futures
import json
import pathlib
import shutil
import subprocess
import tempfile

import pytest
import yaml

from support import ROOT
from support.cluster.dra import SLICES
from support.sim.dra import Dra
from support.sim.node import BIN, LASTING, Node, eventually

# These keep the device plugin, or have no GPU.
WITHOUT_DRA = {"jetson", "orin", "thor", "wsl", "wsl-nvml", "none"}
PROFILES = sorted({path.stem for path in (ROOT / "sim/profiles").iterdir()} - WITHOUT_DRA)
# For the first GPUs.
LAYOUTS = {
    "a30": ["1g.6gb+me,1g.6gb,2g.12gb"],
    "dgx-a100": ["1c.3g.20gb*3,1g.5gb", "7g.40gb"],
    "dgx-b200": ["1g.23gb*7"],
    "dgx-h100": ["1g.10gb+me,2g.20gb,3g.40gb"],
    "dgx-h200": ["7g.141gb"],
    "hgx-16": ["1g.10gb*7"] * 16,
    "rtx-pro-6000": ["1g.24gb+gfx,1g.24gb-me,2g.48gb+me.all"],
}
# These have time-slicing, with more replicas than one slice holds. The others share by memory.
REPLICAS = {"pcie-t4": ("gpu", 40), "dgx-b200": ("mig-1g.23gb", 3)}


def check_profile(cluster, profile, folder):
    folder.mkdir()
    node = Node(folder)
    node.up(profile)
    for gpu, layout in enumerate(LAYOUTS.get(profile, [])):
        node.partition(gpu, layout)
    uuids = {device["uuid"] for gpu in node.gpus() for device in gpu.get("mig") or [gpu]}
    dra = Dra(node)
    shared = dra.agent
    (shared / "dra-cluster.json").unlink()  # the real agent writes it
    info = {"kubeletVersion": "v1.37.2", "containerRuntimeVersion": "containerd://2.2.0"}
    cluster.api("POST", "/api/v1/nodes", {"metadata": {"name": profile}, "status": {"nodeInfo": info}})
    agent = subprocess.Popen([BIN / "ndp-kube", "agent", "--dra", f"--agent-dir={shared}", f"--node-name={profile}",
                              "--namespace=default", f"--kubeconfig={cluster.kubeconfig}"])
    path = f"{SLICES}?fieldSelector=spec.nodeName%3D{profile}"

    def devices():
        problem = json.loads((shared / "dra-cluster.json").read_text())["publishProblem"]
        assert not problem, problem
        return {device["attributes"]["uuid"]["string"]: device.get("taints", [])
                for each in cluster.list(path) for device in each["spec"].get("devices", [])}

    try:
        root = yaml.safe_load((ROOT / f"sim/profiles/{profile}.yaml").read_text()).get("driverRoot", "/")
        config = LASTING | {"dra": {"memoryShares": True}}
        if profile in REPLICAS:
            name, replicas = REPLICAS[profile]
            config["sharing"] = {"timeSlicing": {"resources": [{"name": f"nvidia.com/{name}", "replicas": replicas}]}}
        dra.start("--api=dra", "--dra-evict", f"--driver-root={root}", *(["--dev-root=/"] if profile == "gke" else []),
                  config=config, driver_root=root.strip("/"))
        dra.register()
        eventually(lambda: set(devices()) == uuids, f"{profile}: all devices are published", 180, pause=0.1)
        node.ndp("health", "fence", "0", "--reason=test")
        eventually(lambda: any(devices().values()), f"{profile}: a device is tainted", 180, pause=0.1)
        if profile in LAYOUTS:
            node.await_events()
            node.xid(1, 95)
            eventually(lambda: any(taint["effect"] == "NoExecute" for each in devices().values() for taint in each),
                       f"{profile}: a device is tainted for eviction", 180, pause=0.1)
        assert set(devices()) == uuids
        return len(cluster.list(path))
    finally:
        print(*(plugin.log()[-2000:] for plugin in node.plugins))
        node.close()
        agent.kill()
        agent.wait()
        cluster.api("DELETE", path)
        cluster.api("DELETE", f"/api/v1/nodes/{profile}")


@pytest.fixture
def folder():
    """pytest's directories are too long for the path of a Unix socket."""
    made = pathlib.Path(tempfile.mkdtemp(prefix="ndp-"))
    yield made
    shutil.rmtree(made)


def test_the_slices_of_every_profile_are_valid(machine, folder):
    with concurrent.futures.ThreadPoolExecutor(4) as pool:
        counts = list(pool.map(lambda profile: check_profile(machine, profile, folder / profile), PROFILES))
    assert dict(zip(PROFILES, counts, strict=True)) == dict.fromkeys(PROFILES, 1) | {"hgx-16": 2, "pcie-t4": 3}
