"""After the README's installation, no tenant learns the name of another's pod, and the administrator gets all names."""

import contextlib
import re
import subprocess
import urllib.request

import pytest
import yaml

from support.api.fleet import kubectl
from support.cluster.admin import Admin
from support.cluster.agent import plugin_pod, until_event
from support.cluster.cluster import PODS
from support.cluster.dra import CLAIMS, devices, make_claim, pod_with, remove_pods, request_of
from support.cluster.kubectl import until_printed
from support.cluster.mig import CONFIG, SMALL, changeable
from support.cluster.pods import event_of, failure_of
from support.cluster.tenant import Tenant
from support.cluster.workloads import broken_gpu
from support.containers.node import main_container
from support.manual import install_command
from support.sim.node import LIMIT_S, eventually

__all__ = ["changeable"]

DIVIDED = "15"  # the GPU of the layouts


def install(cluster, folder, api):
    """The values only locate the simulated machine, and let a label choose the MIG layout."""
    (folder / "ndp-values.yaml").write_text(yaml.safe_dump({
        "api": api, "nvidiaDriverRoot": str(cluster.root), "devicePlugin": {"env": {"HOST_ROOT": "/driver-root"}},
        "mig": {"fromLabel": True, "configMap": "layouts"}}))
    cluster.label_node({CONFIG: "before"})
    Admin(cluster, folder, None).run(install_command())


def add_pod(cluster, api, name):
    """With a small MIG device."""
    if api != "dra":
        return cluster.pod(name, {SMALL: 1})
    selector = {"cel": {"expression": "device.attributes['gpu.nvidia.com'].profile == '1g.10gb'"}}
    make_claim(cluster, name, request_of(deviceClassName="mig.nvidia.com", selectors=[selector]))
    return pod_with(cluster, name)


def add_refused_pod(cluster, api, beside):
    """It skips the scheduler, and with DRA asks for the device of `beside`. Returns when it has its error."""
    if api != "dra":
        pod = cluster.pod("of-team-c", {SMALL: 1}, nodeName=cluster.name)
        assert failure_of(cluster, pod) in ("UnexpectedAdmissionError", f"OutOf{SMALL}")
        return pod
    (held,) = [each for each in cluster.list(CLAIMS) if each["status"]["reservedFor"][0]["name"] == beside.name]
    cluster.api("POST", CLAIMS, {"metadata": {"name": "of-team-c"}, "spec": held["spec"]})
    pod = cluster.pod("of-team-c", containers=[main_container({}, resources={"claims": [{"name": "gpu"}]})],
                      resourceClaims=[{"name": "gpu", "resourceClaimName": "of-team-c"}], nodeName=cluster.name)
    user = {"resource": "pods", "name": pod.name, "uid": cluster.api("GET", f"{PODS}/{pod.name}")["metadata"]["uid"]}
    cluster.api("PATCH", f"{CLAIMS}/of-team-c/status",
                {"status": {"allocation": held["status"]["allocation"], "reservedFor": [user]}})
    uids = held["metadata"]["uid"], beside.uid()
    eventually(lambda: any(uid in event_of(cluster, pod, "FailedPrepareDynamicResources") for uid in uids),
               "the error identifies the other tenant by UID", 240, pause=1)
    return pod


@contextlib.contextmanager
def forwarded_port(cluster):
    """Gives the URL of the status page."""
    command = [kubectl(), f"--kubeconfig={cluster.kubeconfig}", "-n", "kube-system", "port-forward",
               plugin_pod(cluster)["metadata"]["name"], ":9440"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as forward:
        try:
            yield f"http://localhost:{re.search(r'127.0.0.1:([0-9]+)', forward.stdout.readline())[1]}/"
        finally:
            forward.kill()


def check_the_administrator_gets_names(cluster, pods):
    for pod in pods:
        for command in [], ["why", pod.name], ["top"], ["node", cluster.name, "status"]:
            assert pod.uid() not in until_printed(cluster, f"default/{pod.name}", *command)
    with forwarded_port(cluster) as url:
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with direct.open(url, timeout=LIMIT_S) as response:
            page = response.read().decode()
    assert all(f"default/{pod.name}" in page for pod in pods)


@pytest.mark.parametrize("api", ["device-plugin", "dra"])
def test_no_name_reaches_a_tenant_during_a_mig_change_a_reset_and_a_fault(changeable, tmp_path, api):
    cluster = changeable
    cluster.reset_node()
    install(cluster, tmp_path, api)
    tenant = Tenant(cluster)
    eventually(lambda: sum("1g10gb" in each["name"] for each in devices(cluster).values()) == 4 if api == "dra"
               else len(cluster.advertised()[SMALL]) == 4, "the layout is in effect", 180, pause=0.3)
    pods = [add_pod(cluster, api, name) for name in ("of-team-a", "of-team-b")]
    uids = [pod.running().uid() for pod in pods]
    try:
        cluster.label_node({CONFIG: "after"})
        for uid in uids:
            until_event(cluster, "Pod", {uid}, "MigChangePending", *uids)
        tenant.assert_no_names(*pods)

        cluster.ndp("reset", DIVIDED, "--no-wait")
        eventually(lambda: "the reset waits for pods" in tenant.read_port()["/status.json"], "the reset waits",
                   pause=0.5)
        everyone = [*pods, add_refused_pod(cluster, api, pods[0])]
        tenant.assert_no_names(*everyone)
        check_the_administrator_gets_names(cluster, pods)

        with broken_gpu(cluster, DIVIDED):
            for uid in uids:
                until_event(cluster, "Pod", {uid}, "XID 48")
            tenant.assert_no_names(*everyone)
    finally:
        with contextlib.suppress(AssertionError):  # there may be no reset yet
            cluster.ndp("reset", DIVIDED, "--cancel")
        remove_pods(cluster)
