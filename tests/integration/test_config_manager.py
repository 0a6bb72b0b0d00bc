"""`config-manager` as a drop-in: the link, and the signal for the process that reads it."""

import contextlib
import subprocess

import pytest

from support.api.server import FakeApi
from support.sim.node import BIN, LIMIT_S, eventually

NODE = "/api/v1/nodes/n1"
CONFIG = "nvidia.com/device-plugin.config"


@pytest.fixture
def api(tmp_path):
    (tmp_path / "configs").mkdir()
    for name in ("a", "b"):
        (tmp_path / "configs" / name).write_text("1")
    made = FakeApi(tmp_path)
    yield made
    made.stop()


def command(folder, api, *args):
    return [BIN / "config-manager", f"--kubeconfig={api.kubeconfig}", "--node-name=n1",
            f"--config-file-srcdir={folder}/configs", f"--config-file-dst={folder}/link",
            f"--process-to-signal=/usr/bin/reader-of-{folder.name}", *args]  # fmt: skip


@contextlib.contextmanager
def running(folder, command):
    """The program, and a process that counts its signals."""
    count = "$SIG{HUP} = sub { syswrite STDOUT, 'x' }; syswrite STDOUT, 'x'; sleep 9 while 1"
    with (folder / "signals").open("wb") as signals, (folder / "log").open("wb") as log:
        reader = subprocess.Popen([f"reader-of-{folder.name}", "-e", count], executable="/usr/bin/perl", stdout=signals)
        eventually((folder / "signals").read_text, "it counts")
        process = subprocess.Popen(command, stderr=log)
    try:
        yield lambda: len((folder / "signals").read_text()) - 1
        process.terminate()
        assert process.wait(LIMIT_S) == 0
    finally:
        for each in (process, reader):
            each.kill()
            each.wait()
        print((folder / "log").read_text())


def test_follows_the_label_and_the_content(tmp_path, api):
    link = tmp_path / "link"
    api.put(NODE)
    with running(tmp_path, command(tmp_path, api, "--fallback-strategies=named,empty")) as signals:
        eventually(lambda: link.readlink().samefile("/dev/null") and signals() == 1, "no configuration")
        api.put(NODE, labels={CONFIG: "a"})
        eventually(lambda: link.readlink() == tmp_path / "configs/a" and signals() == 2, "a is chosen")
        (tmp_path / "configs/a").write_text("2")
        eventually(lambda: signals() == 3, "it has changed")

        # The last good one stays until the named one is there.
        api.put(NODE, labels={CONFIG: "c"})
        eventually(lambda: "keeping the current one" in (tmp_path / "log").read_text(), "c is missing")
        assert link.readlink() == tmp_path / "configs/a" and signals() == 3
        (tmp_path / "configs/new").write_text("3")
        (tmp_path / "configs/new").rename(tmp_path / "configs/c")
        eventually(lambda: link.readlink() == tmp_path / "configs/c" and signals() == 4, "c is chosen")
    # The reader knows it already.
    with running(tmp_path, command(tmp_path, api)) as signals:
        api.put(NODE, labels={CONFIG: "b"})
        eventually(lambda: link.readlink() == tmp_path / "configs/b", "b is chosen")
        eventually(lambda: signals() == 1, "one signal")


def test_oneshot(tmp_path, api):
    def run(default):
        (tmp_path / "link").unlink(missing_ok=True)
        return subprocess.run(command(tmp_path, api, "--oneshot", f"--default-config={default}"), capture_output=True,
                              text=True, timeout=LIMIT_S, check=False)

    def chosen():
        return (tmp_path / "link").readlink().name

    api.put(NODE)
    assert run("b").returncode == 0 and chosen() == "b"
    api.put(NODE, labels={CONFIG: "a"})
    assert run("b").returncode == 0 and chosen() == "a"
    # The plugin starts only after it. So neither a wrong label nor the API server may stop it.
    api.put(NODE, labels={CONFIG: "c"})
    done = run("b")
    assert done.returncode == 0 and "configs/c" in done.stderr and chosen() == "b"
    failed = run("c")
    assert failed.returncode == 1 and "configs/c" in failed.stderr
    api.stop()
    assert run("b").returncode == 0 and chosen() == "b"
