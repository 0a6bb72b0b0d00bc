"""The observer beside a plugin that shares a broken GPU, and an adopter's mistakes. `make migration-test`."""

import gzip
import json

from support.api.nvidia_shapes import mount, plain_manifest, variables
from support.cluster.admin import admin
from support.cluster.cluster import DAEMONSETS
from support.cluster.listing_plugin import ListingPlugin
from support.cluster.nvidias import SYSTEM, image_of_other_plugin
from support.cluster.observe_guide import GUIDE, follow, follow_twice, printed
from support.manual import install_command, samples, upgrade_command
from support.sim.node import GPU, eventually, quick
from support.sim.observer import warn_often

__all__ = ["admin"]

OBSERVERS = "/api/v1/namespaces/ndp-observe"
((COMPARE, _),) = samples(GUIDE)
SLICES = f"version: v1\nsharing: {{timeSlicing: {{resources: [{{name: {GPU}, replicas: 4}}]}}}}\n"


def until_printed(admin, command, *words):
    def output():
        text = " ".join(admin.run(f"{command} || true").split())
        return all(each in text for each in words) and text

    return eventually(output, f"`{command}` prints {words}", 180, pause=1)


def add_config_file(pod):
    mount(pod, pod["containers"], "/config", {"configMap": {"name": "trial"}})
    pod["containers"][0]["env"] = variables(CONFIG_FILE="/config/file")
    return pod


def start_other_plugin(cluster, admin):
    """Returns the stand-in, or None for NVIDIA's program, which reacts to an XID by itself."""
    image = image_of_other_plugin(cluster)
    if image == cluster.image:
        plugin = ListingPlugin(cluster.kubelet_dir, [f"{gpu}::{share}" for gpu in range(16) for share in range(4)])
        admin.undo.callback(plugin.close)
        return plugin
    admin.create(f"{SYSTEM}/configmaps", {"metadata": {"name": "trial"}, "data": {"file": SLICES}})
    daemonset = plain_manifest(image, command=["nvidia-device-plugin"])
    add_config_file(daemonset["spec"]["template"]["spec"])
    cluster.api("POST", DAEMONSETS, daemonset)
    return None


def test_the_guide_reports_a_shared_broken_gpu_and_a_fault_that_has_cleared(cluster, admin):
    admin.undo.callback(cluster.start_more_controllers("namespace-controller").kill)
    admin.undo.callback(cluster.sim, "clear")
    stand_in = start_other_plugin(cluster, admin)
    follow_twice(admin, "create namespace")
    cluster.api("POST", f"{OBSERVERS}/configmaps", {
        "metadata": {"name": "trial"}, "data": {"file": json.dumps(quick() | {"version": "v1"})}})
    patch = {"spec": {"template": {"spec": add_config_file({"containers": [{"name": "ndp-observe"}]})}}}
    admin.run(f"kubectl -n ndp-observe patch daemonset ndp-observe -p '{json.dumps(patch)}'")
    follow_twice(admin, "runtimeClassName")
    follow_twice(admin, "observe=true")
    until_printed(admin, COMPARE, "RuntimeClass 'nvidia' not found")
    follow(admin, "runtimeClassName", **{'"nvidia"': "null"})
    until_printed(admin, COMPARE, "node 64 64 16 0 0 agree", "no findings; observed since")
    assert follow(admin, ".broken == 0") == "true\n"

    cluster.sim("set --gpu 2 --temperature 120")
    until_printed(admin, COMPARE, "GPU 2: would withhold")
    cluster.sim("set --gpu 2 --temperature 40")
    (pod,) = cluster.names(f"{OBSERVERS}/pods")
    warn_often(cluster, 16, lambda: cluster.api("GET", f"{OBSERVERS}/pods/{pod}:9440/proxy/status.json"))
    cluster.xid(1, 48)
    if stand_in:
        stand_in.withhold("1::3")
    text = until_printed(admin, COMPARE, "node 64 63 16 1 0 disagree", "advertises GPUs that ndp would withhold")
    assert "GPU 2: would have withheld: temperature" in text and text.count("13 times") == 16
    assert follow(admin, ".broken == 0", ok=False) == "false\n"

    assert "TooHot" in admin.run(f"""{printed("port-forward").strip()} >forwarded &
        trap "kill $!" EXIT
        until grep -qs 'from 127.0.0.1' forwarded; do kill -0 $!; sleep 0.1; done
        {printed("curl")}""")
    follow(admin, "--observer-report", page="docs/reference/observe.md")
    recording = gzip.decompress((admin.folder / "ndp-report.jsonl.gz").read_bytes()).decode()
    assert '"Xid48"' in recording and "nvmlDeviceGetUUID" in recording and cluster.uuid(1) not in recording
    said = admin.run(f"touch ndp-values.yaml; {install_command()}", ok=False)
    assert "already advertises GPUs on 1 node(s): node." in said and not cluster.helm("list", "--short")
    follow_twice(admin, "delete namespace")


def test_the_overview_names_a_new_pod_that_does_not_start(cluster, admin):
    def helm(command, **values):
        (admin.folder / "ndp-values.yaml").write_text(json.dumps({"deviceListStrategy": "envvar", **values}))
        return admin.run(command)

    assert "already advertises" not in helm(install_command())
    cluster.rolled_out()
    helm(f"{upgrade_command()} --set image.tag=typo,image.pullPolicy=Never")
    until_printed(admin, "kubectl ndp", "does not start: its image cannot be pulled")
    helm(upgrade_command(), config={"map": {"default": SLICES.replace("replicas", "replica")}})
    until_printed(admin, "kubectl ndp", "does not start", "replica")
    assert cluster.offered_gpus() == 16
