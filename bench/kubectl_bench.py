#!/usr/bin/env python3
"""Processor time and memory of `kubectl ndp` in large clusters, beside `kubectl get pods -A -o json`.

The API server is a stand-in with TLS, gzip and pages. Pods have 11 KB and nodes 19.5 KB, mostly in small fields.
"""

import argparse
import functools
import gzip
import hashlib
import http.server
import json
import os
import pathlib
import re
import ssl
import subprocess
import sys
import tempfile
import threading
import time
import urllib.parse
from typing import Any, NamedTuple

ROOT = pathlib.Path(__file__).resolve().parents[1]
GPU = "nvidia.com/gpu"
PODS_PER_NODE = 30
GPUS_PER_NODE = 8
# Names are as long as in real clusters, because short strings need no memory of their own.
NAMES = {"Node": "gpu-pool.eu-west-1.compute.example.node-", "Pod": "train-model-7d9f8b6c5d-pod-"}
JSON = ("-o", "json")
FIXED_ANSWERS = {
    "/api": {"kind": "APIVersions", "versions": ["v1"]},
    "/apis": {"kind": "APIGroupList", "apiVersion": "v1", "groups": []},
    "/api/v1": {"kind": "APIResourceList", "groupVersion": "v1",
                "resources": [{"name": "pods", "kind": "Pod", "namespaced": True, "verbs": ["list"]}]},
    "/api/v1/namespaces/default/pods/waiting": {
        "metadata": {"name": "waiting"}, "spec": {"containers": [{"resources": {"limits": {GPU: "1"}}}]}},
}


class Size(NamedTuple):
    nodes: int
    gpu_nodes: int
    broken: int = 0  # nodes with an Unhealthy GPU


def compact(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))


def digest(value: object) -> str:
    return hashlib.sha256(str(value).encode()).hexdigest()


@functools.cache
def pod_template(has_gpu: bool, is_plugin: bool) -> str:
    env: list[dict[str, str]] = []
    managed: dict[str, object] = {}
    limits = {"cpu": "4", "memory": "16Gi"} | ({GPU: "1"} if has_gpu else {})
    pod: dict[str, Any] = {
        "metadata": {"name": "@NAME", "namespace": "ml", "uid": "@ID", "managedFields": [{"fieldsV1": managed}]},
        "spec": {"nodeName": "@NODE", "containers": [
            {"name": "main", "image": "train", "env": env, "resources": {"limits": limits, "requests": limits}},
            {"name": "sidecar", "image": "mesh", "resources": {"limits": {"cpu": "1"}}}]},
        "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]},
    }
    if is_plugin:
        pod["spec"]["containers"][0]["name"] = "nvidia-device-plugin-ctr"
        pod["spec"]["volumes"] = [{"hostPath": {"path": "/var/lib/kubelet/device-plugins"}}]
    while len(compact(pod)) < 11_000:
        env.append({"name": f"SETTING_{len(env)}", "value": digest(len(env))[:24]})
        managed["k:" + compact({"name": env[-1]["name"]})] = {".": {}, "f:name": {}, "f:value": {}}
    return compact(pod)


@functools.cache
def node_template(has_gpus: bool, is_broken: bool) -> str:
    labels = {f"feature.node.kubernetes.io/cpu-cpuid.F{i}": "true" for i in range(60)}
    capacity = {"cpu": "128", "memory": "1Ti", "pods": "110"}
    if has_gpus:
        labels |= {f"{GPU}.fact{i}": "1" for i in range(30)} | {f"{GPU}.product": "H100", f"{GPU}.count": "8"}
        capacity[GPU] = str(GPUS_PER_NODE)
    allocatable = capacity | ({GPU: str(GPUS_PER_NODE - 1)} if is_broken else {})
    images: list[object] = []
    node = {
        "metadata": {"name": "@NAME", "uid": "@ID", "labels": labels,
                     "managedFields": [{"fieldsV1": {f"f:{label}": {} for label in labels}}]},
        "status": {"capacity": capacity, "allocatable": allocatable, "images": images, "conditions": [
            {"type": kind, "status": str(kind == "Ready"), "message": "as the kubelet has last reported it"}
            for kind in ("MemoryPressure", "DiskPressure", "PIDPressure", "Ready")]},
    }
    while len(compact(node)) < 19_500:
        images.append({"names": [f"team/image@sha256:{digest(len(images))}", "team/image:1"], "sizeBytes": 10**9})
    return compact(node)


def plugin_status(node: int, is_broken: bool) -> dict[str, object]:
    use = {"loadPercent": 90, "memoryUsedMiB": 70_000, "powerMilliwatts": 600_000, "temperatureCelsius": 60}
    gpus = [{"index": i, "uuid": f"GPU-{digest((node, i))[:36]}", "name": "NVIDIA H100 80GB HBM3", "memoryMiB": 81_920,
             "offered": {GPU: 1}, "pods": [f"ml/{NAMES['Pod']}{node * PODS_PER_NODE + i}"], "use": use}
            for i in range(GPUS_PER_NODE)]
    fault = {"reason": "Xid48", "gpu": gpus[0]["uuid"], "index": 0, "blocks": True,
             "message": "XID 48: double bit ECC error",
             "nextStep": f"delete its pods, then reset the GPU: ndp reset {gpus[0]['uuid']}; if that is not possible, "
                         "drain and reboot the node"}
    return {"summary": "8 GPUs, 7 healthy, 7 free. GPU 0 needs a reset." if is_broken else "8 GPUs, 8 healthy, 8 free.",
            "gpus": gpus, "conditions": [fault] if is_broken else [],
            "links": [["NV18"] * GPUS_PER_NODE] * GPUS_PER_NODE,
            "labels": {f"{GPU}.fact{i}": "1" for i in range(30)}}


@functools.cache
def answer(target: str, size: Size) -> bytes:
    url = urllib.parse.urlsplit(target)
    nodes, gpu_nodes, broken = size
    if url.path in FIXED_ANSWERS:
        return gzip.compress(compact(FIXED_ANSWERS[url.path]).encode())
    if plugin := re.search(r"pod-(\d+):\d+/proxy/status.json", url.path):
        on = int(plugin[1]) // PODS_PER_NODE
        return gzip.compress(compact(plugin_status(on, on < broken)).encode())
    query = dict(urllib.parse.parse_qsl(url.query))
    kind, count = {"/api/v1/nodes": ("Node", nodes), "/api/v1/pods": ("Pod", nodes * PODS_PER_NODE)}.get(
        url.path, ("DaemonSet", 0))
    numbers = range(int(query.get("continue", 0)), count)
    if node := query.get("fieldSelector", "").partition(f"spec.nodeName={NAMES['Node']}")[2]:
        numbers = numbers[int(node) * PODS_PER_NODE:][:PODS_PER_NODE]
    page = numbers[:int(query.get("limit", count))]

    def item(i: int) -> str:
        on, place = divmod(i, PODS_PER_NODE)
        has_gpu = on < gpu_nodes and place < GPUS_PER_NODE
        is_plugin = on < gpu_nodes and place == GPUS_PER_NODE
        text = pod_template(has_gpu, is_plugin) if kind == "Pod" else node_template(i < gpu_nodes, i < broken)
        text = text.replace("@NAME", f"{NAMES[kind]}{i}", 1).replace("@ID", digest(i), 1)
        return text.replace("@NODE", f"{NAMES['Node']}{on}", 1)

    head = compact({"kind": f"{kind}List", "apiVersion": "v1",
                    "metadata": {"continue": str(page.stop)} if page != numbers else {}})
    return gzip.compress(f'{head[:-1]},"items":[{",".join(map(item, page))}]}}'.encode(), 1)


class Api(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True  # or each small answer waits for 40 ms
    size = Size(0, 0)

    def do_GET(self) -> None:  # noqa: N802
        body = answer(self.path, self.size)
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Encoding", "gzip")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: Any) -> None:
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 64

    def handle_error(self, request: Any, client_address: Any) -> None:
        if not isinstance(sys.exc_info()[1], OSError):  # a client has just left
            super().handle_error(request, client_address)


def serve(folder: pathlib.Path) -> None:
    subprocess.run(["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes",
                    "-keyout", "key", "-out", "ca", "-subj", "/CN=api", "-addext", "subjectAltName=IP:127.0.0.1"],
                   cwd=folder, check=True, capture_output=True)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(folder / "ca", folder / "key")
    server = Server(("127.0.0.1", 0), Api)
    server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    (folder / "kubeconfig").write_text(compact({
        "current-context": "c", "users": [{"name": "u", "user": {"token": "t"}}],
        "contexts": [{"name": "c", "context": {"cluster": "c", "user": "u"}}],
        "clusters": [{"name": "c", "cluster": {"server": f"https://127.0.0.1:{server.server_port}",
                                               "certificate-authority": "ca"}}]}))


def memory_kib(pid: str) -> list[int]:
    """The peaks of a process and of its children. That of wait4 would include this script's memory."""
    try:
        status = pathlib.Path(f"/proc/{pid}/status").read_text()
        children = pathlib.Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
        return [int(status.split("VmHWM:")[1].split()[0]), sum(sum(memory_kib(child)) for child in children)]
    except (OSError, IndexError):  # it has ended
        return [0, 0]


def is_right(args: tuple[str, ...], output: str) -> bool:
    _, gpu_nodes, broken = Api.size
    if args == JSON:
        nodes = json.loads(output)["nodes"]
        return ([node["resources"][GPU].get("used") for node in nodes] == [GPUS_PER_NODE] * gpu_nodes
                and sum(node["broken"] for node in nodes) == broken)
    if not args:
        return output.count("H100") == gpu_nodes and ("XID 48" in output) == (broken > 0)
    if args[0] == "top":
        return output.count("90%") == gpu_nodes * GPUS_PER_NODE
    return args[0] == "get" or f"0 on {gpu_nodes} nodes" in output


def measure(name: str, program: str, args: tuple[str, ...], folder: pathlib.Path, with_kubectl: bool = True) -> None:
    env = {"HOME": str(folder), "KUBECONFIG": f"{folder}/kubeconfig", "PATH": str(folder) if with_kubectl else "/none"}
    name = f"`{' '.join([name, *args])}`" + ("" if with_kubectl else " without kubectl")
    peaks = [0, 0]
    before = os.times()
    with open(os.devnull if "get" in args else folder / "output", "w+") as output:
        process = subprocess.Popen([program, *args], env=env, stdin=subprocess.DEVNULL, stdout=output)
        while process.poll() is None:
            peaks = [max(pair) for pair in zip(peaks, memory_kib(str(process.pid)), strict=True)]
            time.sleep(0.005)
        after = os.times()
        if process.returncode != 0:
            sys.exit(f"{name} has failed with exit status {process.returncode}")
        output.seek(0)
        if not is_right(args, output.read()):
            sys.exit(f"{name} has counted wrongly")
    nodes, gpu_nodes, broken = Api.size
    seconds = after.children_user + after.children_system - before.children_user - before.children_system
    parts = " + ".join(f"{peak / 1024:.1f}" for peak in peaks) + " = " if peaks[1] else ""
    print(f"| {nodes:,} ({gpu_nodes:,}{f'; {broken:,} broken' if broken else ''}) | {nodes * PODS_PER_NODE:,} "
          f"| {name} | {seconds:.2f} s | {parts}{sum(peaks) / 1024:.1f} MiB |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--program", default=str(ROOT / "build/release/bin/kubectl-ndp"))
    parser.add_argument("--other", help="another kubectl-ndp to compare with")
    parser.add_argument("--no-get", action="store_true", help="leave out `kubectl get`, which needs gigabytes")
    options = parser.parse_args()
    program = os.path.abspath(options.program)
    kubectl = subprocess.check_output([ROOT / "tools/kubectl.sh"], text=True).strip()
    with tempfile.TemporaryDirectory() as name:
        folder = pathlib.Path(name)
        (folder / "kubectl").symlink_to(kubectl)
        serve(folder)
        print("| nodes (with GPUs) | pods | command | processor time | peak memory + kubectl's |")
        print("|---|---|---|---|---|")
        Api.size = Size(500, 500)
        measure("kubectl ndp", program, JSON, folder)
        measure("kubectl-ndp", program, JSON, folder, with_kubectl=False)
        if options.other:
            measure(options.other, os.path.abspath(options.other), JSON, folder)
        if not options.no_get:
            measure("kubectl", kubectl, ("get", "pods", "-A", *JSON), folder)
        top, why = ("top",), ("why", "waiting")
        # With 4,400 GPU nodes, the pods are still read node by node.
        runs: dict[Size, list[tuple[str, ...]]] = {
            Size(5000, 11): [JSON], Size(5000, 500): [JSON, top], Size(5000, 2500): [top],
            Size(5000, 4400): [JSON], Size(5000, 5000): [JSON, (), why, top], Size(5000, 5000, 1000): [()]}
        for size, commands in runs.items():
            Api.size = size
            answer.cache_clear()
            for args in commands:
                measure("kubectl ndp", program, args, folder)
                if options.other:
                    measure(options.other, os.path.abspath(options.other), args, folder)


if __name__ == "__main__":
    main()
