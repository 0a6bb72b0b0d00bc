"""A small API server for tests: objects in memory, watches, errors on demand, and a list of all requests.

    api = FakeApi(folder)
    api.put("/api/v1/nodes/n1", labels={"a": "b"})
    run("--kubeconfig", api.kubeconfig)
    assert api.requests == ["GET /api/v1/nodes?watch"]
"""

import contextlib
import copy
import http.server
import json
import pathlib
import socket
import threading
import urllib.parse
from typing import Any

NFD = "/apis/nfd.k8s-sigs.io/v1alpha1/namespaces"
LISTS = ("/nodes", "/pods", "/events", "/daemonsets", "/runtimeclasses", "/resourceslices", "/resourceclaims",
         "/deviceclasses", "/resourceclaimtemplates", "/resourcequotas")


def merge(old: Any, new: Any) -> Any:
    """A strategic merge patch. Lists are merged by `type`, as those of conditions."""
    if isinstance(old, dict) and isinstance(new, dict):
        merged = old | {key: merge(old.get(key), value) for key, value in new.items()}
        return {key: value for key, value in merged.items() if value is not None}
    if isinstance(old, list) and isinstance(new, list):
        return list(({each["type"]: each for each in old} | {each["type"]: each for each in new}).values())
    return new


def has_labels(stored: dict[str, Any], selector: str) -> bool:
    """For a selector such as `a=b,c`."""
    labels = stored.get("metadata", {}).get("labels") or {}
    terms = [term.partition("=") for term in selector.split(",") if term]
    return all(labels.get(key) == value if equals else key in labels for key, equals, value in terms)


class Refused(Exception):
    def __init__(self, status: int, message: str, details: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.details = details or {}
        self.status = status


class FakeApi:
    def __init__(self, folder: pathlib.Path) -> None:
        self.objects: dict[str, dict[str, Any]] = {}  # by path
        self.requests: list[str] = []
        self.refuse: dict[str, int] = {}  # the status for all paths that contain the text
        self.events: list[tuple[int, str, str, dict[str, Any]]] = []  # version, type, path, object
        self.impersonated: str | None = None  # by the request that is being answered
        self.hasty = False  # ends each watch after its first event
        self.changed = threading.Condition()
        self.connections: set[socket.socket] = set()
        self.port = 0
        self.start()
        self.kubeconfig = folder / "kubeconfig"
        self.kubeconfig.write_text(json.dumps({
            "current-context": "c", "contexts": [{"name": "c", "context": {"cluster": "c"}}],
            "clusters": [{"name": "c", "cluster": {"server": f"http://127.0.0.1:{self.port}"}}]}))

    def start(self) -> None:
        self.server = http.server.ThreadingHTTPServer(("127.0.0.1", self.port), Handler)
        self.server.daemon_threads = True
        self.server.socket.listen(64)  # `kubectl ndp` opens many connections at once
        self.server.api = self
        self.port = self.server.server_port
        threading.Thread(target=self.server.serve_forever, kwargs={"poll_interval": 0.01}, daemon=True).start()

    def stop(self) -> None:
        """Closes all connections and stops listening until `start`. The objects stay."""
        self.server.shutdown()
        self.server.server_close()
        for connection in list(self.connections):
            with contextlib.suppress(OSError):
                connection.shutdown(socket.SHUT_RDWR)

    def put(self, path: str, labels: dict[str, str] | None = None, **fields: Any) -> None:
        """Creates or replaces an object. Its status stays."""
        folder, name = path.rsplit("/", 1)
        metadata = {"name": name, "labels": labels or {}, "uid": f"uid-{name}"}
        if "/namespaces/" in folder:
            metadata["namespace"] = folder.split("/namespaces/")[1].split("/")[0]
        with self.changed:
            kept = {key: value for key, value in self.objects.get(path, {}).items() if key == "status"}
            self.store(path, {"metadata": metadata | fields.pop("metadata", {}), **kept, **fields})

    def store(self, path: str, stored: dict[str, Any]) -> None:
        version = len(self.events) + 1
        stored["metadata"]["resourceVersion"] = str(version)
        self.events.append((version, "MODIFIED" if path in self.objects else "ADDED", path, copy.deepcopy(stored)))
        self.objects[path] = stored
        self.changed.notify_all()

    def delete(self, path: str) -> None:
        with self.changed:
            self.events.append((len(self.events) + 1, "DELETED", path, self.objects.pop(path)))
            self.changed.notify_all()

    def answer(self, method: str, path: str, query: dict[str, str], body: dict[str, Any] | None) -> dict[str, Any]:
        for part, status in self.refuse.items():
            if part in path:
                raise Refused(status, f"refused: {method} {path}")
        if method == "POST":
            path += "/" + body["metadata"]["name"]
            if path in self.objects:
                raise Refused(409, f"{path} already exists")
            self.store(path, body)
        elif path in self.objects and method == "PUT":
            if body["metadata"]["resourceVersion"] != self.objects[path]["metadata"]["resourceVersion"]:
                raise Refused(409, f"{path} has been changed")
            self.store(path, body)
        elif path in self.objects and method == "DELETE":
            self.delete(path)
            return {}
        elif (target := path.removesuffix("/status")) in self.objects and method == "PATCH":
            version = self.objects[target]["metadata"]["resourceVersion"]
            if body.get("metadata", {}).get("resourceVersion", version) != version:
                raise Refused(409, f"{path} has been changed")
            self.store(target, merge(self.objects[target], body))
            path = target
        elif method == "GET" and path.endswith(LISTS):
            items = [each for key, each in self.objects.items() if self.selects(path, query, key)]
            start = int(query.get("continue", 0))
            end = start + int(query.get("limit", len(items)))
            more = {"continue": str(end)} if end < len(items) else {}
            return {"metadata": {"resourceVersion": str(len(self.events))} | more, "items": items[start:end]}
        if path not in self.objects:
            raise Refused(404, f"{path} not found")
        return self.objects[path]

    def selects(self, folder: str, query: dict[str, str], path: str) -> bool:
        """Whether the object is in the list; of the selectors, only the name, the node and a Node's labels count."""
        kind = folder.rsplit("/", 1)[1]
        if kind == "nodes" and not has_labels(self.objects.get(path, {}), query.get("labelSelector", "")):
            return False
        selector = query.get("fieldSelector", "")
        name = selector.partition("metadata.name=")[2]
        _, by_node, node = selector.partition("spec.nodeName=")
        on_node = self.objects.get(path, {}).get("spec", {}).get("nodeName", node)
        return (f"/{kind}/" in path and "/proxy/" not in path and path.endswith(f"/{name}" if name else "")
                and (not by_node or on_node == node))


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def setup(self) -> None:
        super().setup()
        self.server.api.connections.add(self.connection)

    def finish(self) -> None:
        self.server.api.connections.discard(self.connection)
        with contextlib.suppress(OSError):
            super().finish()

    def log_message(self, *_: Any) -> None:
        pass

    def handle_one_request(self) -> None:
        try:
            super().handle_one_request()
        except OSError:
            self.close_connection = True

    def handle_request(self) -> None:
        api: FakeApi = self.server.api
        url = urllib.parse.urlsplit(self.path)
        query = dict(urllib.parse.parse_qsl(url.query))
        length = int(self.headers.get("Content-Length") or 0)
        body = json.loads(self.rfile.read(length)) if length else None
        watch = query.get("watch") in ("1", "true")
        status = 200
        with api.changed:
            api.requests.append(f"{self.command} {url.path}{'?watch' if watch else ''}")
            api.impersonated = self.headers.get("Impersonate-User")
            try:
                if self.command != "GET" and "MetadataList" in self.headers.get("Accept", ""):
                    raise Refused(406, "the requested object is not a list")
                answer = api.answer(self.command, url.path, query, body)
            except Refused as refused:
                status, watch = refused.status, False
                answer = {"kind": "Status", "code": status, "message": str(refused), "details": refused.details}
            text = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header(*(("Transfer-Encoding", "chunked") if watch else ("Content-Length", str(len(text)))))
        self.end_headers()
        if not watch:
            self.wfile.write(text)
            return
        seen = int(query.get("resourceVersion") or 0)
        if api.hasty:
            self.send_events([("BOOKMARK", {"metadata": {"resourceVersion": str(seen)}})])
            self.wfile.write(b"0\r\n\r\n")
            return
        while self.connection in api.connections:
            with api.changed:
                api.changed.wait_for(lambda: len(api.events) > seen, timeout=60)
                events = [(kind, each) for _, kind, path, each in api.events[seen:]
                          if api.selects(url.path, query, path)]
                seen = len(api.events)
            self.send_events(events)

    def send_events(self, events: list[tuple[str, dict[str, Any]]]) -> None:
        for kind, each in events:
            shown = {"metadata": each["metadata"]} if "PartialObjectMetadata" in self.headers["Accept"] else each
            line = json.dumps({"type": kind, "object": shown}).encode() + b"\n"
            self.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))

    do_GET = do_POST = do_PUT = do_PATCH = do_DELETE = handle_request  # noqa: N815
