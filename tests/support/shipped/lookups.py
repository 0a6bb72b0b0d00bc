"""An API server that answers the lookups of the chart's templates."""

import contextlib
import http.server
import json
import pathlib
import threading
from collections.abc import Iterator
from typing import Any


def discovery(dra_version: str = "v1") -> dict[str, Any]:
    """What Helm asks an API server before it renders, by path. Without `dra_version`, the server has no DRA."""
    kinds = {
        "/api/v1": "Node Pod ServiceAccount ConfigMap",
        "/apis/apps/v1": "DaemonSet",
        "/apis/rbac.authorization.k8s.io/v1": "Role RoleBinding ClusterRole ClusterRoleBinding",
        "/apis/admissionregistration.k8s.io/v1": "ValidatingAdmissionPolicy ValidatingAdmissionPolicyBinding",
    }
    if dra_version:
        kinds[f"/apis/resource.k8s.io/{dra_version}"] = "ResourceClaim ResourceSlice DeviceClass"
    groups = [{"name": name, "versions": [{"groupVersion": f"{name}/{version}", "version": version}]}
              for name, version in (path.split("/")[2:] for path in kinds if path != "/api/v1")]
    answers: dict[str, Any] = {
        "/version": {"gitVersion": "v1.33.0"}, "/api": {"versions": ["v1"]}, "/apis": {"groups": groups}}
    for path, words in kinds.items():
        resources = [{"name": f"{each.lower()}s", "kind": each, "namespaced": not each.startswith(("Node", "Cluster"))}
                     for each in words.split()]
        answers[path] = {"resources": resources}
    return answers


@contextlib.contextmanager
def api_server(folder: pathlib.Path) -> Iterator[tuple[dict[str, Any], list[str]]]:
    """Yields its answers by path, which a test can change, and the options with which `helm template` asks it."""
    answers = discovery()

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            answer = answers.get(self.path.partition("?")[0])
            self.send_response(200 if answer else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(answer).encode())

    with http.server.HTTPServer(("127.0.0.1", 0), Handler) as server:
        (folder / "config").write_text(json.dumps({
            "clusters": [{"name": "a", "cluster": {"server": f"http://127.0.0.1:{server.server_port}"}}],
            "contexts": [{"name": "a", "context": {"cluster": "a"}}],
            "current-context": "a",
        }))
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        yield answers, ["--dry-run=server", "--disable-openapi-validation", f"--kubeconfig={folder}/config"]
        server.shutdown()
