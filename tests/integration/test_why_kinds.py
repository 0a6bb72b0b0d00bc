"""Records what each kind of node reports about its setup, for src/cluster/kubectl/why/steps_test.cc.

After a change of a kind, NDP_UPDATE_GOLDEN=1 writes tests/golden/kinds.json. Then run kubectl_test.
"""

import fcntl
import json
import os

import pytest

from support import ROOT
from support.sim.node import eventually
from support.sim.node_kinds import KINDS
from support.sim.node_variants import VARIANTS
from support.sim.pods import Instance

GOLDEN = ROOT / "tests/golden/kinds.json"
AUTO = "--device-list-strategy=auto"
TOOLKIT, K3S = KINDS["kubeadm with the toolkit"], KINDS["k3s with the toolkit"]
# A kind, its API and its options.
NODES = {name: (kind, "device-plugin", [AUTO]) for name, kind in (KINDS | VARIANTS).items()} | {
    "DRA": (TOOLKIT, "dra", [AUTO]),
    "envvar with a runtime class": (K3S, "device-plugin", ["--device-list-strategy=envvar"]),
    "envvar with all options": (TOOLKIT, "device-plugin", [
        "--device-list-strategy=envvar", "--device-id-strategy=index", "--pass-device-specs", "--mig-strategy=mixed"]),
    "volume-mounts": (KINDS["kubeadm with a hardened toolkit"], "device-plugin",
                      ["--device-list-strategy=volume-mounts"]),
    "cdi-cri": (K3S, "device-plugin", ["--device-list-strategy=cdi-cri"]),
    "cdi-mounts with all options": (K3S, "device-plugin", [
        "--device-list-strategy=cdi-mounts", "--cdi-feature-flags=no-gke-files",
        "--cdi-disable-hooks=update-ldcache,update-application-profile"]),
}
OPTIONS = ["cdi-disable-hooks", "cdi-feature-flags", "device-id-strategy", "device-list-strategy", "driver-root",
           "mig-strategy", "pass-device-specs"]


def only(keys, of):
    return {key: of[key] for key in keys if key in of}


def setup_in(status):
    return only(["usesDra"], status) | {
        "driver": only(["open", "platform"], status["driver"]),
        "gpus": [only(["mig"], status["gpus"][0] if status["gpus"] else {})],
        "deviceList": only(["strategy", "passesNodes", "nvidiaIsDefault", "hasToolkit", "idsByIndex"],
                           status["deviceList"]),
        "settings": {name: only(["value"], status["settings"][name]) for name in OPTIONS}}


@pytest.mark.parametrize("name", NODES)
def test_the_recorded_report_is_current(node, name):
    kind, api, options = NODES[name]
    kind.up(node)
    ndp = Instance(node, api, *options)
    if ndp.dra:
        ndp.dra.register()
    eventually(lambda: ndp.plugin.status()["resources"] and ndp.way(), "the plugin has chosen a strategy", pause=0.1)
    setup = setup_in(ndp.plugin.status())
    updates = bool(os.environ.get("NDP_UPDATE_GOLDEN"))
    with GOLDEN.open("r+" if updates else "r") as file:
        fcntl.flock(file, fcntl.LOCK_EX if updates else fcntl.LOCK_SH)
        recorded = json.load(file)
        if updates:
            recorded = only(NODES, recorded | {name: setup})
            file.seek(0)
            file.truncate()
            file.write("{\n" + ",\n".join(json.dumps(dict([each]))[1:-1] for each in recorded.items()) + "\n}\n")
    assert recorded.get(name) == setup, "NDP_UPDATE_GOLDEN=1 records the report again"
