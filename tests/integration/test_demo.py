"""`ndp-sim run`, which `make demo` shows: a whole node from its start to its end."""

import os
import pathlib
import subprocess

import pytest

from support.sim.node import BIN, eventually, signal


@pytest.fixture
def start(tmp_path):
    """Starts a demo whose temporary folder is tmp_path/tmp and whose errors go into tmp_path/errors."""
    started = []

    def demo(*args):
        (tmp_path / "tmp").mkdir(exist_ok=True)
        with (tmp_path / "errors").open("w") as errors:
            started.append(subprocess.Popen([str(BIN / "ndp-sim"), "run", *args], stdout=subprocess.PIPE, stderr=errors,
                                            text=True, env=os.environ | {"TMPDIR": str(tmp_path / "tmp")}))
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
    """The processes that use the folder."""
    found = []
    for entry in pathlib.Path("/proc").glob("[0-9]*"):
        try:
            command = (entry / "cmdline").read_bytes()
            if str(tmp_path).encode() in command and (entry / "stat").read_text().rsplit(")", 1)[1].split()[0] != "Z":
                found.append(command.replace(b"\0", b" ").decode())
        except OSError:
            continue
    return found


def assert_nothing_is_left(tmp_path):
    assert not list((tmp_path / "tmp").iterdir())
    eventually(lambda: not processes(tmp_path), "every process of it has ended")


def stand_in(tmp_path, text):
    """A program in the place of ndp."""
    file = tmp_path / "stand-in"
    file.write_bytes(text.encode())
    file.chmod(0o755)
    return str(file)


@pytest.mark.parametrize("profile", ["dgx-h100", "driver-container"])
def test_a_node_is_shown_from_its_start_to_its_end(start, tmp_path, profile):
    demo = start("--profile", profile)
    shown, _ = demo.communicate(timeout=120)
    assert demo.returncode == 0, shown + (tmp_path / "errors").read_text()
    assert "NVIDIA_VISIBLE_DEVICES=GPU-" in shown and "Xid48" in shown
    assert shown.index("Xid48") < shown.index("reset, checked and Healthy") < shown.rindex("allocatable)")
    assert shown.index("A pod requests 2 GPUs") < shown.index("GPU Unhealthy") < shown.index("completed successfully")
    assert_nothing_is_left(tmp_path)


# It shows the plugin's real command line, an answer, and the output of `ndp status`.
@pytest.mark.parametrize(("at", "how"), [("--kubelet-socket", signal.SIGINT), ("NVIDIA_VISIBLE_DEVICES", signal.SIGTERM),
                                         ("Xid48", signal.SIGHUP)])
def test_a_signal_at_any_time_ends_all_of_it(start, tmp_path, at, how):
    demo = start("--profile", "pcie-t4")
    until(demo, at)
    demo.send_signal(how)
    demo.communicate(timeout=60)
    assert demo.returncode == 1 and (tmp_path / "errors").read_text()
    assert_nothing_is_left(tmp_path)


def test_a_kept_node_can_be_played_with_until_a_signal_ends_it(start, tmp_path):
    demo = start("--keep")
    shown = until(demo, " clear ", "--dir ")
    hints = [line for line in shown.splitlines() if "$ " not in line and ("--dir " in line or "--kubelet-socket " in line)]
    assert len(hints) >= 3
    for hint in hints:  # none of them needs a PATH
        done = subprocess.run(hint, shell=True, capture_output=True, text=True, timeout=60, check=False,
                              env=os.environ | {"PATH": "/usr/bin:/bin"})
        assert done.returncode == 0, f"{hint}: {done.stdout}{done.stderr}"
    demo.send_signal(signal.SIGINT)
    demo.communicate(timeout=60)
    assert demo.returncode == 0
    assert_nothing_is_left(tmp_path)


# The hanging program has a child, which must end too.
@pytest.mark.parametrize(("text", "at", "programs"), [
    ("sleep 1000.1 $0 & wait", "--kubelet-socket", 1),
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
