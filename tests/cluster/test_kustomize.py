"""The admission policies hold after Kustomize has moved the manifest to another namespace."""

import json
import shutil
import subprocess

import yaml

from support import ROOT
from support.api.fleet import kubectl
from support.cluster.cluster import EVENTS, NODE, OURS, TOKEN
from support.cluster.rights import with_token
from support.manual import blocks
from support.sim.node import eventually


def test_the_policies_follow_the_service_account(cluster, tmp_path):
    shutil.copy(ROOT / "deploy/ndp-1.30.yaml", tmp_path)
    (printed,) = [each for each in blocks("docs/reference/install.md") if each.startswith("# kustomization.yaml")]
    (tmp_path / "kustomization.yaml").write_text(printed.replace("NAMESPACE", "moved"))
    build = ["kustomize", "build"] if shutil.which("kustomize") else [kubectl(), "kustomize"]
    built = subprocess.check_output([*build, tmp_path], text=True)
    assert "localhost/ndp" not in built
    objects = [each for each in yaml.safe_load_all(built) if each["kind"] != "DaemonSet"]

    def run(*command):
        subprocess.run([kubectl(), f"--kubeconfig={cluster.kubeconfig}", f"--cache-dir={tmp_path}", *command, "-f-"],
                       input="\n".join(map(json.dumps, objects)), text=True, check=True)

    def agent_on(node, *request):
        return with_token(cluster, TOKEN)(*request, {
            "Impersonate-User": f"system:serviceaccount:moved:{OURS}-service-account",
            "Impersonate-Extra-authentication.kubernetes.io%2Fnode-name": node})

    cluster.api("POST", "/api/v1/namespaces", {"metadata": {"name": "moved"}})
    run("create", "--validate=false")
    try:
        label = "PATCH", NODE, {"metadata": {"labels": {"nvidia.com/gpu.count": "1"}}}
        event = {"metadata": {"name": "a"}, "source": {"component": "kubelet"}, "involvedObject": {"kind": "Node"}}
        eventually(lambda: "only the node on which it runs" in agent_on("other", *label), "other nodes are protected")
        eventually(lambda: "only its own events" in agent_on("node", "POST", EVENTS, event), "events are protected")
        assert "cannot change the spec" in agent_on("node", "PATCH", NODE, {"spec": {"unschedulable": True}})
        assert agent_on("node", *label) == "allowed"
    finally:
        run("delete", "--wait=false")
