"""`ndp-sim run`, which `make demo` shows: a GPU fails under a pod, and is reset."""

import contextlib
import os
import pathlib
import re
import subprocess
import urllib.request

import pytest

from support.sim.node import BIN, eventually, signal


@pytest.fixture
def start(tmp_path):
    """Starts a demo whose temporary folder is tmp_path/tmp and whose errors go into tmp_path/errors."""
    started = []

    def demo(*args, **variables):
        (tmp_path / "tmp").mkdir(exist_ok=True)
        with (tmp_path / "errors").open("w") as errors:
            started.append(subprocess.Popen([str(BIN / "ndp-sim"), "run", *args], stdout=subprocess.PIPE, stderr=errors,
                                            text=True, env=os.environ | variables | {"TMPDIR": str(tmp_path / "tmp")}))
        return started[-1]

    yield demo
    for each in started:
        if each.poll() is None:
            each.terminate()
            each.communicate(timeout=60)


def until(demo, *words):
    """Returns the output up to the line with these words."""
    shown = ""
    for line in demo.stdout:
        shown += line
        if all(word in line for word in words):
            return shown
    pytest.fail(f"the demo does not show {words}: {shown}")


def processes(tmp_path):
    """The IDs of the processes that use the folder."""
    found = []
    for entry in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            given = (entry / "cmdline").read_bytes() + (entry / "environ").read_bytes()
            if str(tmp_path).encode() in given and (entry / "stat").read_text().rsplit(")", 1)[1].split()[0] != "Z":
                found.append(entry.name)
        except OSError:
            continue
    return found


def listening(tmp_path):
    """The TCP addresses on which these processes listen, as in /proc/net/tcp."""
    sockets = set()
    for pid in processes(tmp_path):
        for file in pathlib.Path(f"/proc/{pid}/fd").glob("*"):
            with contextlib.suppress(OSError):
                sockets.add(os.readlink(file))
    rows = [line.split() for table in pathlib.Path("/proc/net").glob("tcp*") for line in table.read_text().splitlines()]
    return [row[1] for row in rows if row[3] == "0A" and f"socket:[{row[9]}]" in sockets]


def assert_nothing_is_left(tmp_path):
    assert not list((tmp_path / "tmp").iterdir())
    eventually(lambda: not processes(tmp_path), "every process of it has ended")


def stand_in(tmp_path, text):
    """A program in the place of ndp."""
    file = tmp_path / "stand-in"
    file.write_bytes(text.encode())
    file.chmod(0o755)
    return str(file)


@pytest.mark.parametrize(("options", "gpus"), [
    ("--profile dgx-h100", 8), ("--profile driver-container", 4), ("--profile desktop --like 1.31", 1)])
def test_a_pods_gpu_fails_and_is_allocatable_again_after_a_reset(start, tmp_path, options, gpus):
    demo = start(*options.split())
    shown, _ = demo.communicate(timeout=120)
    assert demo.returncode == 0, shown + (tmp_path / "errors").read_text()
    story = [r"The pod default/train requests", r"NVIDIA_VISIBLE_DEVICES=GPU-", r"GPU (?P<gpu>\d) fails",
             rf"\({gpus - 1} allocatable\)", r"\$ ndp status\n", r"Node gpu-1, ", r"GPU +STATE +LOAD [^\n]* PODS\n",
             r" (?P=gpu)  needs a reset \(Xid48\) +97% [^\n]* default/train\n", r"next: delete its pods, then reset",
             r"deletes the pod default/train", r"\$ ndp reset (?P=gpu)\n",
             r"the reset has succeeded; the GPU is Healthy",
             rf"\({gpus} allocatable\)\.\n\nThe demo completed successfully[^\n]*\n[^\n]*ndp-sim run --keep\n\Z"]
    assert re.search(".*".join(story), shown, re.DOTALL), shown
    assert re.findall(r"\$ (ndp \D*?) ?\d?\n", shown) == ["ndp device-plugin", "ndp status", "ndp reset"]
    assert not re.search(r"as root|sudo|processes|http", shown)
    assert_nothing_is_left(tmp_path)


def test_the_plugin_gets_the_users_configuration_file(start, tmp_path):
    config = tmp_path / "mine.yaml"
    config.write_text("version: v1\nflags: {plugin: {deviceIDStrategy: index}}\n")
    shown = until(start("--profile", "pcie-t4", CONFIG_FILE=str(config)), "NVIDIA_VISIBLE_DEVICES")
    assert re.search(r"NVIDIA_VISIBLE_DEVICES=\d", shown), shown


def test_without_keep_no_port_is_opened(start, tmp_path):
    demo = start("--profile", "pcie-t4", LISTEN_ADDRESS="127.0.0.1:9440")
    until(demo, "Xid48")
    assert len(processes(tmp_path)) >= 2 and not listening(tmp_path)


# It shows the plugin's command, an answer, and the output of `ndp status`.
@pytest.mark.parametrize(("at", "how"), [("device-plugin", signal.SIGINT), ("NVIDIA_VISIBLE_DEVICES", signal.SIGTERM),
                                         ("Xid48", signal.SIGHUP)])
def test_a_signal_at_any_time_ends_all_of_it(start, tmp_path, at, how):
    demo = start("--profile", "pcie-t4")
    until(demo, at)
    demo.send_signal(how)
    demo.communicate(timeout=60)
    assert demo.returncode == 1 and (tmp_path / "errors").read_text()
    assert_nothing_is_left(tmp_path)


# A node's only GPU fails for the second time, so it stays degraded.
@pytest.mark.parametrize(("profile", "directory", "result"), [
    ("dgx-h100", "", "Healthy"), ("desktop", "it's mine", "advertised")])
def test_the_printed_lines_of_a_kept_node_work_and_its_page_loads(start, tmp_path, profile, directory, result):
    demo = start("--keep", "--profile", profile, *(["--dir", str(tmp_path / directory)] if directory else []))
    until(demo, "until you press Ctrl-C")
    shown = until(demo, "--help")
    url, port = re.search(r"(http://127\.0\.0\.1:(\d+)/)\n", shown).groups()
    assert listening(tmp_path) == [f"0100007F:{int(port):04X}"]
    export, topology, fault, status, reset = re.findall(r"^   ((?:export|ndp)\b.*)", shown, re.MULTILINE)

    def run(command):
        done = subprocess.run(["sh", "-ec", f"{export}\n{command}"], capture_output=True, text=True, timeout=60,
                              check=False, cwd="/", env=os.environ | {"PATH": "/usr/bin:/bin"})
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return done.stdout

    def page():
        with urllib.request.urlopen(url, timeout=60) as answer:
            assert answer.headers.get_content_type() == "text/html"
            return answer.read().decode()

    assert "gpu-1" in page() and "needs a reset" not in page()
    assert "GPU0" in run(topology).replace(" ", "")
    run(fault)
    eventually(lambda: "needs a reset" in page(), "the page shows the fault")
    advised = re.search(r"^ +(ndp reset .*)", run(status), re.MULTILINE)[1]
    assert "would:" in run(f"{advised} --dry-run")
    assert f"the reset has succeeded; the GPU is {result}" in run(reset if directory else advised)
    assert "needs a reset" not in run(status)
    demo.send_signal(signal.SIGINT)
    demo.communicate(timeout=60)
    assert demo.returncode == 0
    assert_nothing_is_left(tmp_path)


# The hanging program has a child, which must end too.
@pytest.mark.parametrize(("text", "at", "programs"), [
    ("sleep 1000.1 $0 & wait", "device-plugin", 1),
    ('if [ $1 = status ]; then sleep 1000.1 & wait; fi; exec "{ndp}" "$@"', "NVIDIA_VISIBLE_DEVICES", 2)])
def test_a_signal_ends_what_hangs(start, tmp_path, text, at, programs):
    pids = tmp_path / "pids"
    script = f'#!/bin/bash\necho $$ >> {pids}; {text.format(ndp=BIN / "ndp")}\n'
    demo = start("--profile", "pcie-t4", "--plugin", stand_in(tmp_path, script))
    until(demo, at)
    groups = eventually(lambda: len(pids.read_text().split()) == programs and pids.read_text().split(), "it hangs")
    demo.send_signal(signal.SIGTERM)
    demo.communicate(timeout=60)
    assert demo.returncode == 1
    assert_nothing_is_left(tmp_path)
    for group in groups:
        eventually(lambda: not alive(int(group)), "what the stand-in has started has ended")


def alive(group):
    try:
        os.killpg(group, 0)
    except ProcessLookupError:
        return False
    return True


def test_what_cannot_be_shown_is_an_error_and_leaves_nothing(start, tmp_path):
    def errors(code, *args):
        demo = start(*args)
        shown, _ = demo.communicate(timeout=60)
        assert demo.returncode == code, shown
        assert_nothing_is_left(tmp_path)
        return (tmp_path / "errors").read_text()

    for profile in ("none", "thor", "unknown"):
        assert profile in errors(2, "--profile", profile)
    assert "/unknown" in errors(2, "--plugin", f"{tmp_path}/unknown")
    fails = stand_in(tmp_path, "#!/bin/bash\necho this is why; exit 3\n")
    assert "this is why" in errors(1, "--profile", "pcie-t4", "--plugin", fails)
    kept = tmp_path / "kept"
    assert str(kept) in errors(1, "--profile", "pcie-t4", "--plugin", fails, "--dir", str(kept))
    assert "this is why" in (kept / "plugin.log").read_text()
    errors(1, "--profile", "pcie-t4", "--plugin", stand_in(tmp_path, "\x7fELF is not enough"))
