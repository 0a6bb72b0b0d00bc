"""The queries of docs/batch.md, on what a plugin has exported. The series of kube-state-metrics are written here."""

import json
import re
import uuid

import pytest

from support.manual import blocks
from support.shipped.prometheus import promtool, samples_of
from support.sim.node import eventually

PODS = {"idle": 0, "busy": 90}  # the load of each
UIDS = {name: str(uuid.UUID(int=number + 1)) for number, name in enumerate(PODS)}
MINUTES = 31  # of each phase
QUEUE = "label_kueue_x_k8s_io_cluster_queue_name"


def labels(**given):
    return "{" + ",".join(f'{key}="{value}"' for key, value in given.items()) + "}"


def scrape(plugin, honor_labels):
    """With the labels that the chart's PodMonitor adds."""
    found = {}
    for series, value in samples_of(plugin.get("/metrics")[1]).items():
        if not series.startswith(("ndp_gpu_pods", "ndp_pod_gpu_load_ratio", "ndp_xid_events_total")):
            continue
        own = dict(re.findall(r'(\w+)="(.*?)"', series))
        if not honor_labels:
            own = {f"exported_{key}" if key in ("namespace", "pod") else key: text for key, text in own.items()}
        target = {"node": "n1", "namespace": "kube-system", "pod": "ndp-abcde"}
        found[series.partition("{")[0] + labels(**target | own)] = value
    return found


def state_metrics(*pods):
    """Of two replicas."""
    return {name + labels(namespace="ml", pod=f"{pod}-0", uid=UIDS[pod], instance=replica, **more): "1"
            for pod in pods for replica in "ab"
            for name, more in [("kube_pod_info", {"node": "n1"}),
                               ("kube_pod_labels", {"label_job_name": pod, QUEUE: "training"})]}


def record(node, hidden, honor_labels):
    """Two scrapes: both pods run; then the GPU of `idle` has had XID 48, and that pod has been deleted."""
    def until_exported(metric, count):
        def exported():
            found = scrape(plugin, honor_labels)
            return sum(series.startswith(metric) for series in found) == count and found

        return eventually(exported, f"{metric} has {count} series", pause=0.2)

    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin(config={"health": {"polling": {"interval": "500ms"}},
                                       "web": {"hidePodNames": hidden}})
    node.wait_for(allocatable=2)
    node.await_events()
    gpus = {}
    for pod, load in PODS.items():
        node.allocate(1, pod=UIDS[pod], name=f"ml/{pod}-0")
        user = UIDS[pod] if hidden else f"ml/{pod}-0"
        (gpus[pod],) = eventually(lambda user=user: [gpu["index"] for gpu in plugin.status()["gpus"]
                                                     if user in gpu["pods"]], "the pod has a GPU")
        node.sim(f"set --gpu {gpus[pod]} --load {load}")
    eventually(lambda: "0.9" in until_exported("ndp_pod_gpu_load_ratio", 2).values(), "the load is exported")
    before = until_exported("ndp_pod_gpu_load_ratio", 2)
    node.xid(gpus["busy"], 13)
    node.xid(gpus["idle"], 48)
    until_exported("ndp_xid_events_total", 2)
    node.do("release", pod=UIDS["idle"])
    until_exported("ndp_gpu_pods", 1)
    return before, until_exported("ndp_pod_gpu_load_ratio", 1)


def check(folder, phases, query, expected):
    """Each phase lasts for MINUTES. `expected`: the value for each set of labels."""
    def values(series):
        return " ".join(" ".join([phase[series]] * MINUTES) if series in phase else "stale" + " _" * (MINUTES - 1)
                        for phase in phases)

    (folder / "test.yaml").write_text(json.dumps({"tests": [{
        "interval": "1m",
        "input_series": [{"series": series, "values": values(series)} for series in set().union(*phases)],
        "promql_expr_test": [{"expr": query, "eval_time": f"{len(phases) * MINUTES - 1}m", "exp_samples": [
            {"labels": text, "value": value} for text, value in expected.items()]}]}]}))
    promtool("test", "rules", folder / "test.yaml")


@pytest.mark.parametrize(("hidden", "honor_labels"), [(True, False), (False, False), (False, True)])
def test_the_queries_name_a_pod_that_has_been_deleted(node, tmp_path, hidden, honor_labels):
    idle_hours, broken = [block for block in blocks("docs/batch.md") if "[12h:1m]" in block]
    before, after = record(node, hidden, honor_labels)
    assert ("idle-0" in str(before)) != hidden
    phases = [before | state_metrics("idle", "busy"), after | state_metrics("busy")]
    check(tmp_path, phases, idle_hours, {labels(namespace="ml", label_job_name=job, **{QUEUE: "training"}): hours
                                         for job, hours in [("idle", MINUTES / 60), ("busy", 0)]})
    plain = {"node": "n1", "used_by": UIDS["idle"] if hidden else "ml/idle-0"}
    names = {"namespace": "ml", "pod": "idle-0"} if hidden else {}
    check(tmp_path, phases, broken, {labels(**plain, **names): 1})
    check(tmp_path, [before, after], broken, {labels(**plain): 1})
    # A gap in the scrapes does not make an old XID new.
    check(tmp_path, [after, {}, before | after], broken, {})
