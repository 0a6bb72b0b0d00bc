"""The answers of an API server with many GPU nodes, for kubectl_bench.py.

A node has 19.5 KB and 30 pods of 11 KB, mostly in small fields. Eight of its pods have a GPU, one is ndp's plugin and
one its observer. The namespace `small` has one pod, and the first 100 nodes have the label pool=a. The reports are
those of a real plugin and a real observer on a simulated DGX H100.
"""

import dataclasses
import functools
import gzip
import hashlib
import json
import pathlib
import re
import tempfile
import urllib.parse
from collections.abc import Callable, Sequence
from typing import Any

import harness  # noqa: F401

from support.api.nvidia_shapes import dra_driver, plain_manifest  # type: ignore[import-not-found]
from support.sim.node import Node, eventually  # type: ignore[import-not-found]
from support.sim.observer import Observer  # type: ignore[import-not-found]

Object = dict[str, Any]
GPU, DRIVER = "nvidia.com/gpu", "gpu.nvidia.com"
PODS, GPUS, PLUGIN, OBSERVER, POOL = 30, 8, 8, 9, 100
# Names are as long as in real clusters, because short strings need no memory of their own.
NODE, POD = "gpu-pool.eu-west-1.compute.example.node-", "train-model-7d9f8b6c5d-pod-"
START = "2020-01-01T00:00:00Z"


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def digest(value: object) -> str:
    return hashlib.sha256(str(value).encode()).hexdigest()


def uid(value: object) -> str:
    return re.sub(r"(.{8})(.{4})(.{4})(.{4})(.{12}).*", r"\1-\2-\3-\4-\5", digest(value))


def namespace_of(pod: int) -> str:
    return {PLUGIN: "gpu", OBSERVER: "ndp-observe"}.get(pod % PODS, "ml" if pod else "small")


@functools.cache
def real_report(of_observer: bool) -> str:
    with tempfile.TemporaryDirectory(prefix="ndp-") as folder:
        node = Node(pathlib.Path(folder))
        try:
            if of_observer:
                node.up()
                return compact(Observer(node).until_states(*["available"] * GPUS))
            plugin = node.serve()
            eventually(lambda: plugin.status()["driver"]["linksRead"], "the links are read")
            return compact(plugin.status())
        finally:
            node.close()


@functools.cache
def pod_template(place: int, dra: bool) -> str:
    env: list[dict[str, str]] = []
    managed: Object = {}
    limits = {"cpu": "4", "memory": "16Gi"} | ({GPU: "1"} if place < GPUS and not dra else {})
    main = {PLUGIN: "nvidia-device-plugin-ctr", OBSERVER: "ndp-observe"}.get(place, "main")
    pod: Object = {
        "metadata": {"name": "@NAME", "namespace": "@SPACE", "uid": "@ID", "managedFields": [{"fieldsV1": managed}]},
        "spec": {"nodeName": "@NODE", "containers": [
            {"name": main, "image": "train", "env": env, "resources": {"limits": limits, "requests": limits}},
            {"name": "sidecar", "image": "mesh", "resources": {"limits": {"cpu": "1"}}}]},
        "status": {"phase": "Running", "startTime": START, "conditions": [
            {"type": kind, "status": "True"} for kind in ("Initialized", "Ready", "ContainersReady", "PodScheduled")],
            "containerStatuses": [{"name": name, "state": {"running": {"startedAt": START}}, "lastState": {},
                                   "restartCount": 0} for name in (main, "sidecar")]},
    }
    if place < GPUS and dra:
        pod["spec"]["resourceClaims"] = [{"name": "gpu", "resourceClaimName": "@NAME"}]
        pod["spec"]["containers"][0]["resources"]["claims"] = [{"name": "gpu"}]
    if place in (PLUGIN, OBSERVER):
        pod["spec"]["containers"][0]["ports"] = [{"name": "http", "containerPort": 9440, "protocol": "TCP"}]
        pod["spec"]["affinity"] = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {
            "nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": ["@NODE"]}]}]}}}
        paths = ["/", "/var/run/cdi", "/dev/shm", "/var/lib/kubelet/device-plugins"] if place == PLUGIN else ["/"]
        pod["spec"]["volumes"] = [{"hostPath": {"path": path, "type": ""}} for path in paths]
    while len(compact(pod)) < 11_000:
        env.append({"name": f"SETTING_{len(env)}", "value": digest(len(env))[:24]})
        managed["k:" + compact({"name": env[-1]["name"]})] = {".": {}, "f:name": {}, "f:value": {}}
    return compact(pod)


@functools.cache
def node_template(has_gpus: bool, is_broken: bool, dra: bool) -> str:
    labels = {f"feature.node.kubernetes.io/cpu-cpuid.F{i}": "true" for i in range(60)}
    capacity = {"cpu": "128", "memory": "1Ti", "pods": "110"}
    if has_gpus:
        labels |= {f"{GPU}.fact{i}": "1" for i in range(30)} | {f"{GPU}.product": "H100", f"{GPU}.count": "8"}
        capacity |= {} if dra else {GPU: str(GPUS)}
    allocatable = capacity | ({GPU: str(GPUS - 1)} if is_broken and not dra else {})
    images: list[object] = []
    node = {
        "metadata": {"name": "@NAME", "uid": "@ID", "resourceVersion": "1", "labels": labels,
                     "managedFields": [{"fieldsV1": {f"f:{label}": {} for label in labels}}]},
        "status": {"capacity": capacity, "allocatable": allocatable, "images": images,
                   "nodeInfo": {"kubeletVersion": "v1.37.2"}, "conditions": [
                       {"type": kind, "status": str(kind == "Ready"), "message": "as the kubelet has last reported it"}
                       for kind in ("MemoryPressure", "DiskPressure", "PIDPressure", "Ready")]},
    }
    while len(compact(node)) < 19_500:
        images.append({"names": [f"team/image@sha256:{digest(len(images))}", "team/image:1"], "sizeBytes": 10**9})
    return compact(node)


@dataclasses.dataclass(frozen=True)
class Cluster:
    nodes: int  # with GPUs
    dra: bool = False
    cpu_nodes: int = 0
    broken: int = 0  # nodes with an Unhealthy GPU

    def node(self, i: int) -> str:
        text = node_template(i < self.nodes, i < self.broken, self.dra)
        return text.replace("@NAME", f"{NODE}{i}", 1).replace("@ID", uid(("node", i)), 1)

    def pod(self, i: int) -> str:
        on, place = divmod(i, PODS)
        text = pod_template(place if on < self.nodes else PODS - 1, self.dra).replace("@SPACE", namespace_of(i), 1)
        return text.replace("@NAME", f"{POD}{i}").replace("@ID", uid(i), 1).replace("@NODE", f"{NODE}{on}")

    def slice(self, on: int) -> str:
        devices: list[Object] = [{"name": f"gpu-{i}", "capacity": {"memory": {"value": "80Gi"}}, "attributes": {
            "type": {"string": "gpu"}, "uuid": {"string": f"GPU-{uid((on, i))}"}, "resourceName": {"string": GPU},
            "productName": {"string": "NVIDIA H100 80GB HBM3"}}} for i in range(GPUS)]
        if on < self.broken:
            devices[0]["taints"] = [{"key": "ndp.nvidia.com/unhealthy", "value": "Xid48", "effect": "NoSchedule"}]
        return compact({"metadata": {"name": f"{NODE}{on}-{DRIVER}", "annotations": {"nvidia.com/ndp.writer": "1"}},
                        "spec": {"driver": DRIVER, "nodeName": f"{NODE}{on}", "devices": devices,
                                 "pool": {"name": f"{NODE}{on}", "generation": 1}}})

    def claim(self, number: int) -> str:
        on, gpu = divmod(number, GPUS)
        pod = on * PODS + gpu
        return compact({
            "metadata": {"name": f"{POD}{pod}", "namespace": namespace_of(pod), "uid": uid(("claim", pod))},
            "spec": {"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": DRIVER}}]}},
            "status": {"reservedFor": [{"resource": "pods", "name": f"{POD}{pod}", "uid": uid(pod)}], "allocation": {
                "devices": {"results": [{"request": "gpu", "driver": DRIVER, "pool": f"{NODE}{on}",
                                         "device": f"gpu-{gpu}"}]}}}})

    def daemon_set(self, _: int) -> str:
        made = dra_driver(NVIDIA_DRIVER_ROOT="/") if self.dra else plain_manifest()
        made["metadata"]["namespace"] = "gpu"
        counts = dict.fromkeys(["desiredNumberScheduled", "updatedNumberScheduled", "numberReady"], self.nodes)
        return compact(made | {"status": counts})

    def device_class(self, _: int) -> str:
        return compact({"metadata": {"name": DRIVER}, "spec": {
            "extendedResourceName": GPU, "selectors": [{"cel": {"expression": f"device.driver == '{DRIVER}'"}}]}})

    def report(self, on: int) -> str:
        report = json.loads(real_report(of_observer=False))
        for i, gpu in enumerate(report["gpus"]):
            pod = on * PODS + i
            gpu |= {"pods": [uid(pod)], "inUse": 1, "occupancy": "held", "use": {
                "loadPercent": 90, "memoryUsedMiB": 70_000, "powerMilliwatts": 600_000, "temperatureCelsius": 60}}
            gpu |= {"claims": [uid(("claim", pod))]} if self.dra else {}
        report |= {"usesDra": self.dra, "apiChange": {
            "chosen": "dra" if self.dra else "device-plugin", "takesClaims": self.dra, "resources": [GPU]}}
        if on < self.broken:
            report["resources"][0] |= {"healthy": GPUS - 1, "unhealthy": {"Xid48": 1}}
            report["conditions"] = [{"reason": "Xid48", "gpu": report["gpus"][0]["uuid"], "index": 0, "blocks": True,
                                     "message": "XID 48: double bit ECC error", "nextStep": "run `ndp reset 0`"}]
        return compact(report)

    def pods_of(self, path: str, fields: str, labels: str) -> Sequence[int]:
        if "nominatedNodeName" in fields or "phase=Failed" in fields:
            return []
        pods = range((self.nodes + self.cpu_nodes) * PODS)
        if on := re.search(rf"spec.nodeName={NODE}(\d+)", fields):
            pods = pods[int(on[1]) * PODS:][:PODS]
        if namespace := re.search("/namespaces/([^/]+)", path):
            return [pod for pod in pods if namespace_of(pod) == namespace[1] and pod // PODS < self.nodes]
        if labels == "!pod-template-generation":
            return [pod for pod in pods if pod % PODS not in (PLUGIN, OBSERVER)]
        return pods

    def list_of(self, path: str, query: dict[str, str]) -> tuple[Callable[[int], str], Sequence[int]]:
        fields, labels = query.get("fieldSelector", ""), query.get("labelSelector", "")
        with_slices = range(self.nodes if self.dra else 0)
        match path.rpartition("/")[2]:
            case "pods":
                return self.pod, self.pods_of(path, fields, labels)
            case "nodes":
                return self.node, range(min(self.nodes, POOL) if labels == "pool=a" else self.nodes + self.cpu_nodes)
            case "resourceslices":
                on = re.search(rf"spec.nodeName={NODE}(\d+)", fields)
                return self.slice, with_slices[int(on[1]):][:1] if on else with_slices
            case "resourceclaims":
                return self.claim, range(len(with_slices) * GPUS)
            case "daemonsets":
                return self.daemon_set, [0]
            case "deviceclasses":
                return self.device_class, [0]
        return str, []

    def text(self, target: str) -> str | None:
        """None: there is no such object."""
        url = urllib.parse.urlsplit(target)
        path, query = url.path, dict(urllib.parse.parse_qsl(url.query))
        if found := re.search(r"pod-(\d+):9440/proxy/status.json$", path):
            on, place = divmod(int(found[1]), PODS)
            return real_report(of_observer=True) if place == OBSERVER else self.report(on)
        if found := re.search(r"/(nodes|pods|resourceclaims)/[^/]+-(\d+)$", path):
            i = int(found[2])
            if found[1] == "resourceclaims":
                return self.claim(i // PODS * GPUS + i % PODS)
            return self.node(i) if found[1] == "nodes" else self.pod(i)
        if path.endswith("/pods/waiting"):
            return compact({"metadata": {"name": "waiting", "namespace": "ml"}, "status": {"phase": "Pending"},
                            "spec": {"containers": [{"name": "c", "resources": {"limits": {GPU: "1"}}}]}})
        if path.endswith("/daemonsets/workers"):
            made = json.loads(self.daemon_set(0))
            return compact(made | {"metadata": {"name": "workers", "namespace": "gpu"}})
        if path.endswith("/proxy/configz"):
            return compact({"kubeletconfig": {"topologyManagerPolicy": "none"}})
        if path == "/version":
            return compact({"gitVersion": "v1.37.2"})
        if not query:
            return None
        item, numbers = self.list_of(path, query)
        first = int(query.get("continue", 0))
        end = first + int(query.get("limit", len(numbers)))
        head = compact({"kind": "List", "metadata": {"continue": str(end)} if end < len(numbers) else {}})
        return f'{head[:-1]},"items":[{",".join(map(item, numbers[first:end]))}]}}'

    def response(self, target: str) -> bytes:
        text = self.text(target)
        body = gzip.compress((text or '{"kind":"Status"}').encode(), 1)
        return (f"HTTP/1.1 {'200 OK' if text else '404 Not Found'}\r\nContent-Type: application/json\r\n"
                f"Content-Encoding: gzip\r\nContent-Length: {len(body)}\r\n\r\n").encode() + body
