"""How `kubectl ndp` reaches the API server, through a real kubectl and without one."""

import base64
import contextlib
import gzip
import json
import os
import pathlib
import select
import signal
import socket
import subprocess
import threading

import pytest

from support.api.fleet import PORTABLE, Fleet, Request, kubectl, linux_only
from support.api.migration import put
from support.api.nvidia_shapes import plain_manifest
from support.api.server import FakeApi
from support.sim.node import BIN, GPU, LIMIT_S, eventually

ALONE = pytest.param("alone", marks=linux_only)
only_with_kubectl = pytest.mark.parametrize("fleet", ["kubectl"], indirect=True)
only_alone = pytest.mark.parametrize("fleet", [ALONE], indirect=True)


@pytest.fixture(params=["kubectl", ALONE])
def fleet(tmp_path, request):
    fleet = Fleet(tmp_path, request.param == "kubectl")
    fleet.add_node("n1")
    yield fleet
    fleet.api.stop()


def script(path, text):
    path.unlink(missing_ok=True)
    path.write_text(f"#!/bin/sh\n{text}\n")
    path.chmod(0o755)
    return str(path)


def page(*names, token=""):
    return {"metadata": {"continue": token},
            "items": [{"metadata": {"name": name}, "status": {"capacity": {GPU: "1"}}} for name in names]}


@only_with_kubectl
def test_an_http_proxy_and_oidc(fleet):
    tunnels = []

    class Tunnel(Request):
        def do_CONNECT(self):  # noqa: N802
            tunnels.append(self.path)
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            with socket.create_connection(("127.0.0.1", fleet.api.port)) as server:
                other = {server: self.connection, self.connection: server}
                while data := (source := select.select(other, [], [])[0][0]).recv(65536):
                    other[source].sendall(data)

    proxy = FakeApi(fleet.folder)
    proxy.server.RequestHandlerClass = Tunnel
    token = "e30." + base64.urlsafe_b64encode(b'{"exp":9999999999}').decode() + ".x"
    oidc = {"name": "oidc", "config": {"idp-issuer-url": fleet.url, "client-id": "k", "id-token": token}}
    fleet.use_tls({"auth-provider": oidc}, {"proxy-url": f"http://127.0.0.1:{proxy.port}"})
    assert "n1" in fleet.nodes()
    proxy.stop()
    assert set(tunnels) == {f"127.0.0.1:{fleet.api.port}"}
    assert {headers["Authorization"] for _, headers in fleet.seen} == {f"Bearer {token}"}


@only_with_kubectl
def test_the_flags_of_kubectl_are_passed_on(fleet):
    fleet.use_tls({"token": "t"}, {"server": f"{fleet.url}/wrong"})
    fleet.add_pod("ml/p", gpus=0)
    assert "ml/p: no container" in fleet.run("--as", "eve", "--as-group=a,b", "--as-group", "c", "why", "p", "-n=ml",
                                             "-s", fleet.url, "--token=other", "--request-timeout", "90")
    ((_, headers),) = fleet.seen
    assert (headers["Impersonate-User"], headers.get_all("Impersonate-Group")) == ("eve", ["a,b", "c"])
    assert headers["Authorization"] == "Bearer other"
    assert '"nobody" does not exist' in fleet.run("--user=nobody", status=1)


@only_alone
def test_it_says_what_needs_kubectl(fleet):
    assert fleet.run("--token=secret", status=1) == "kubectl ndp: --token needs kubectl or oc in PATH\n"
    fleet.use_tls({"token": "t", "as": "eve"})
    assert "or put kubectl or oc in PATH" in fleet.run(status=1)
    assert not fleet.seen


@only_alone
def test_a_broken_kubectl_is_not_needed(fleet):
    script(fleet.folder / "bin/kubectl", "echo no version is installed >&2; exit 1")
    assert "n1" in fleet.nodes()
    assert "no version is installed" in fleet.run("--as=eve", status=1)


@only_with_kubectl
@pytest.mark.parametrize(("refusing", "working"), [("kubectl", ""), ("kubectl", "oc"), ("oc", ""), ("launcher", "")])
@pytest.mark.parametrize("kuberc", [".kube/kuberc", "named-by-the-variable"])
def test_no_login_command_runs_after_kubectl_has_refused_a_kuberc(fleet, refusing, working, kuberc):
    """A script refuses, because Debian's kubectl is too old to read that file."""
    version = "client.authentication.k8s.io/v1beta1"
    credential = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": "t"}})
    login = script(fleet.folder / "login", f": >~/logged-in; echo '{credential}'")
    fleet.use_tls({"exec": {"apiVersion": version, "command": login}})
    (fleet.folder / ".kube").mkdir(exist_ok=True)
    (fleet.folder / kuberc).write_text("apiVersion: kubectl.config.k8s.io/v1beta1\nkind: Preference\n")
    if kuberc != ".kube/kuberc":
        fleet.env["KUBERC"] = str(fleet.folder / kuberc)
    (fleet.folder / "bin/kubectl").unlink()
    fleet.env["KUBECTL_PATH"] = str(fleet.folder / "bin/launcher")
    script(fleet.folder / "bin" / refusing, "echo error: kuberc: invalid alias name >&2; exit 1")
    for name in working.split():
        script(fleet.folder / "bin" / name, f'exec "{kubectl()}" "$@"')
    assert f"{refusing}: kuberc: invalid alias name" in fleet.run(status=1)
    assert not fleet.seen and not (fleet.folder / "logged-in").exists()

    script(fleet.folder / "bin" / refusing, f'exec "{kubectl()}" "$@"')
    assert "n1" in fleet.nodes() and (fleet.folder / "logged-in").exists()


@only_with_kubectl
@pytest.mark.parametrize(("working", "broken", "used"), [
    ("oc", "", "oc"), ("launcher", "", "launcher"), ("launcher kubectl oc", "", "launcher"),
    ("kubectl oc", "", "kubectl"), ("kubectl", "launcher", "kubectl"), ("oc", "kubectl", "oc")])
def test_it_tries_kubectl_path_then_kubectl_then_oc(fleet, working, broken, used):
    (fleet.folder / "bin/kubectl").unlink()
    for name in working.split():
        script(fleet.folder / "bin" / name, f'exec "{kubectl()}" "$@" --as-group={name}')
    for name in broken.split():
        script(fleet.folder / "bin" / name, "echo unknown command >&2; exit 1")
    fleet.env["KUBECTL_PATH"] = str(fleet.folder / "bin/launcher")
    assert "n1" in fleet.run("--as=eve")
    assert {headers["Impersonate-Group"] for _, headers in fleet.seen} == {used}


@pytest.mark.parametrize("variable", ["HTTPS_PROXY", "https_proxy"])
def test_the_built_in_client_says_that_it_ignores_a_proxy(fleet, variable):
    fleet.use_tls({"token": "t"})
    fleet.env[variable] = f"http://user:secret@127.0.0.1:{fleet.api.port}"
    shown = fleet.run()
    assert shown.count("ignoring HTTPS_PROXY") == (0 if (fleet.folder / "bin/kubectl").exists() else 1)
    assert "n1" in shown and "secret" not in shown


@linux_only
@pytest.mark.parametrize("command", ['cat "$1" | "$0" migrate --kubeconfig /dev/stdin',
                                     '"$0" migrate --kubeconfig /dev/stdin <"$1"',
                                     '"$0" migrate -o json --kubeconfig <(cat "$1")',
                                     'cat "$1" >~/fifo & "$0" migrate --kubeconfig ~/fifo'])
def test_printed_steps_do_not_name_a_pipe(fleet, command):
    put(fleet, plain_manifest())
    os.mkfifo(fleet.folder / "fifo")
    (fleet.folder / "bin/cat").symlink_to("/bin/cat")
    shown = subprocess.check_output(["/bin/bash", "-c", command, BIN / "kubectl-ndp", fleet.api.kubeconfig],
                                    env=fleet.env, text=True, timeout=LIMIT_S)
    assert shown.count("--kubeconfig") == shown.count("--kubeconfig=KUBECONFIG_FILE") > 0
    assert "cannot read a kubeconfig from a pipe" in shown


@only_with_kubectl
def test_a_kubeconfig_that_is_larger_than_a_pipes_buffer(fleet):
    fleet.use_tls({"token": "t"}, {"server": f"{fleet.url}/k8s/c1/"})
    config = json.loads(fleet.api.kubeconfig.read_text())
    config["contexts"] += [{"name": f"{i:0500}", "context": {"cluster": "c"}} for i in range(300)]
    fleet.api.kubeconfig.write_text(json.dumps(config))
    fleet.intercept = lambda request: setattr(request, "path", request.path.removeprefix("/k8s/c1"))
    assert "n1" in fleet.run("--as=eve")
    assert all(path.startswith("/k8s/c1/api") for path, _ in fleet.seen)


@linux_only
def test_a_kubeconfig_from_a_pipe_with_a_path_and_a_namespace(fleet):
    fleet.use_tls({"token": "t"}, {"server": f"{fleet.url}/k8s/clusters/c1"}, namespace="ml")
    fleet.add_pod("ml/p", gpus=0)
    fleet.intercept = lambda request: setattr(request, "path", request.path.removeprefix("/k8s/clusters/c1"))
    shown = fleet.run("why", "p", "--kubeconfig=/dev/stdin", stdin=fleet.api.kubeconfig.read_text())
    assert shown.startswith("ml/p: no container")
    assert [path for path, _ in fleet.seen] == ["/k8s/clusters/c1/api/v1/namespaces/ml/pods/p"]


def test_a_login_that_has_expired_is_renewed(fleet):
    version = "client.authentication.k8s.io/v1beta1"
    credential = json.dumps({"apiVersion": version, "kind": "ExecCredential", "status": {"token": "%s"}})
    login = script(fleet.folder / "login", f"""
        echo open your browser >&2; echo "$KUBERNETES_EXEC_INFO" >~/info
        printf x >>~/token; read -r token <~/token; printf '{credential}' $token""")
    fleet.use_tls({"exec": {"apiVersion": version, "command": login, "provideClusterInfo": True}})
    fleet.intercept = lambda r: "/pods" in r.path and r.headers["Authorization"] == "Bearer x" and r.reply(401, {})
    shown = fleet.run()
    assert shown.count("open your browser\n") == 2 and "not known" not in shown
    about = json.loads((fleet.folder / "info").read_text())["spec"]["cluster"]
    assert base64.b64decode(about["certificate-authority-data"]) == (fleet.folder / "ca").read_bytes()
    fleet.intercept = lambda request: request.reply(401, {})
    assert "401" in fleet.run(status=1)


@only_with_kubectl
def test_the_users_own_settings_for_go_win(fleet):
    script(fleet.folder / "login", 'echo "settings $GOGC $GOMAXPROCS" >&2; exit 1')
    fleet.use_tls({"exec": {"apiVersion": "client.authentication.k8s.io/v1beta1", "command": f"{fleet.folder}/login"}})
    assert "settings 10 1\n" in fleet.run(status=1)
    fleet.env |= {"GOGC": "200", "GOMAXPROCS": "3"}
    assert "settings 200 3\n" in fleet.run(status=1)


def test_a_failure_of_tls_is_one_line(fleet):
    fleet.use_tls({"token": "t"}, {"tls-server-name": "other"})
    (line,) = fleet.run(status=1).splitlines()
    assert "certificate" in line and "other" in line


def test_it_tries_again(fleet):
    troubles = [Request.hang_up,
                lambda request: request.reply(429, b"too many", Retry_After="0"),
                lambda request: request.reply(500, {}, Retry_After="0"),
                lambda request: request.reply(200, b'{"items": [', Content_Length="99") and request.hang_up()]
    fleet.intercept = lambda request: troubles and troubles.pop(0)(request)
    assert "n1" in fleet.nodes()
    fleet.seen.clear()
    fleet.intercept = lambda request: request.reply(429, b"", Retry_After="0")
    assert "429" in fleet.run(status=1)
    assert len(fleet.seen) == 11


def test_a_silent_server(fleet):
    fleet.intercept = lambda _: True
    assert "does not answer within 50ms" in fleet.run("--request-timeout=50ms", status=1)


def test_an_answer_that_cannot_be_read_is_an_error(fleet):
    for body in (b"", b"<html>", {}, {"kind": "Status"}, {"items": 1}, {"items": [None]}, {"items": [{}]},
                 b'{"items": [{"metadata": {"name": n}}]}', page(token="for ever")):
        fleet.intercept = lambda request, body=body: request.reply(200, body)
        assert "cannot read the nodes" in fleet.run(status=1)
    assert "Kubernetes API server" in fleet.run("why", "p", status=1)
    fleet.intercept = lambda request: request.reply(404, b"<html>")
    assert "no such pod" not in fleet.run("why", "p", status=1)
    fleet.intercept = lambda request: "/pods" in request.path and request.reply(200, {})
    assert "not known: which GPUs are in use" in fleet.run()
    fleet.intercept = lambda request: request.reply(200, {"kind": "NodeList", "items": None})
    assert fleet.nodes() == {}


def test_pages_that_are_empty_or_have_expired(fleet):
    answers = [(200, page("a", token="1+/=")), (200, page(token="2")), (410, {}),
               (200, page("a", "b", token="3")), (410, {"metadata": {"continue": "4"}}), (200, page("c"))]
    fleet.intercept = lambda request: answers and request.reply(*answers.pop(0))
    assert [line.split()[0] for line in fleet.run().splitlines()] == ["NODE", "a", "b", "c"]
    assert [path.partition("continue=")[2] for path, _ in fleet.seen[:6]] == ["", "1%2B%2F%3D", "2", "", "3", "4"]


def test_a_node_that_is_listed_twice_counts_once(fleet):
    fleet.intercept = lambda request: "/nodes" in request.path and request.reply(200, page("a", "b", "a"))
    assert [line.split()[0] for line in fleet.run().splitlines()] == ["NODE", "a", "b"]


def test_a_page_of_40_megabytes(fleet):
    large = page(*(f"n{i}" for i in range(200)))
    for node in large["items"]:
        node["metadata"]["annotations"] = {"a": "x" * 200_000}
    body = gzip.compress(json.dumps(large).encode(), 1)
    fleet.intercept = lambda request: "/nodes" in request.path and request.reply(200, body, Content_Encoding="gzip")
    assert len(fleet.nodes()) == 200


def test_progress_on_a_terminal(fleet):
    go_on = threading.Event()
    fleet.intercept = lambda _: not go_on.wait(LIMIT_S)
    terminal, its_end = os.openpty()
    with subprocess.Popen([BIN / "kubectl-ndp"], env=fleet.env, stdout=its_end, stderr=its_end):
        os.close(its_end)
        shown = b""
        while b"reading nodes" not in shown:
            shown += os.read(terminal, 4096)
        go_on.set()
        while b"no known problem" not in shown:
            shown += os.read(terminal, 4096)
    os.close(terminal)
    assert b"   \rGPU nodes: 1" in shown


@only_with_kubectl
@pytest.mark.parametrize("end", ["killed", "kubectl is a script"])
def test_nothing_is_left_behind(fleet, end):
    def proxies():
        found = []
        for process in pathlib.Path("/proc").glob("[0-9]*"):
            with contextlib.suppress(OSError):
                args = (process / "cmdline").read_bytes().split(b"\0")
                if flag.encode() in args:
                    found += [arg.partition(b"=")[2] for arg in args if arg.startswith(b"--unix-socket=")]
        return found

    flag = f"--kubeconfig={fleet.api.kubeconfig}"
    if end != "killed":
        script(fleet.folder / "bin/kubectl", f'"{kubectl()}" "$@"; exit')
    go_on = threading.Event()
    fleet.intercept = lambda _: not go_on.wait(LIMIT_S)
    with subprocess.Popen([BIN / "kubectl-ndp", flag], env=fleet.env, stdout=subprocess.DEVNULL) as program:
        eventually(lambda: fleet.seen, "it has asked")
        sockets = proxies()
        assert os.path.exists(sockets[0]) == PORTABLE
        if end == "killed":
            program.send_signal(signal.SIGKILL)
        go_on.set()
    if PORTABLE and end == "killed":
        eventually(lambda: not os.path.exists(os.path.dirname(sockets[0])), "the watcher has cleaned up")
    assert not os.path.exists(os.path.dirname(sockets[0]))
    eventually(lambda: not proxies(), "kubectl has ended")
