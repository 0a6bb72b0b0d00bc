"""The Tab key in real shells, with the scripts of `completion`."""

import os
import select
import shutil
import subprocess

import pytest

from support.sim.node import BIN, LIMIT_S

# What a user types before Tab, and what the shell adds.
LINES = {
    "ndp sta": "tus",
    "ndp status --w": "atch",
    "ndp device-plugin --mig-st": "rategy",
    "ndp health fe": "nce",
    "ndp health fence 3 --re": "ason",
    "ndp health fence 3 --kubelet-s": "ocket",
    "ndp health --kubelet-socket /none fence 3 --fo": "r",
    "ndp health clear 3 --re": "",
    "ndp config v": "alidate",
    "ndp config validate v": "alues.yaml",
    "ndp config validate ": "values.yaml",
    "ndp doctor --bundle=v": "alues.yaml",
    "ndp unknown --re": "",
    "ndp-kube kub": "ectl",
    "ndp-kube kubectl mo": "ve",
    "ndp-kube kubectl move --dry": "-run",
}
SOURCE = "source <(ndp completion {0}); source <(ndp-kube completion {0})"
INSTALL = ("ndp completion zsh >~/_ndp; ndp-kube completion zsh >~/_ndp-kube; fpath=(~ $fpath); "
           "autoload -Uz compinit; compinit -u")


@pytest.mark.parametrize(("shell", "setup"), [
    ("bash --norc", SOURCE.format("")),
    ("bash --norc", SOURCE.format("bash")),
    ("zsh -f", SOURCE.format("zsh")),
    ("zsh -f", INSTALL),
], ids=["default", "bash", "zsh", "zsh-fpath"])
def test_tab_completes_commands_options_and_files(tmp_path, shell, setup):
    if not shutil.which(shell.split()[0]):
        pytest.skip(f"needs {shell.split()[0]}")
    (tmp_path / "work").mkdir()
    (tmp_path / "work/values.yaml").touch()
    ours, its = os.openpty()
    env = {"PATH": f"{BIN}:{os.environ['PATH']}", "HOME": str(tmp_path), "TERM": "dumb", "PS1": "ready> "}
    shown = b""

    def until(text):
        nonlocal shown
        while text.encode() not in shown:
            assert select.select([ours], [], [], LIMIT_S)[0], shown
            shown += os.read(ours, 4096)

    with subprocess.Popen(["setsid", "--ctty", *shell.split()], stdin=its, stdout=its, stderr=its, env=env,
                          cwd=tmp_path / "work") as process:
        try:
            os.close(its)
            until("ready> ")
            # Each prompt has the number of lines so far, so that no key arrives before the line editor runs.
            os.write(ours, f"{setup}; note() {{ echo \"$*\" >>~/lines; PS1=\"ready$((++n))> \"; }}; note\n".encode())
            for number, line in enumerate(LINES, 1):
                until(f"ready{number}> ")
                os.write(ours, f"{line}\t\x01note \n".encode())  # Ctrl-A goes to the start of the line
            until(f"ready{len(LINES) + 1}> ")
        finally:
            process.kill()
            os.close(ours)
    assert (tmp_path / "lines").read_text().splitlines()[1:] == [typed + added for typed, added in LINES.items()]
    assert b"unknown command" not in shown and b"not found" not in shown


@pytest.mark.parametrize("program", ["ndp", "ndp-kube"])
def test_other_shells_are_refused(program):
    def completion(*args):
        done = subprocess.run([BIN / program, "completion", *args], capture_output=True, text=True, check=False)
        return done.returncode, done.stdout, done.stderr

    for words in "fish", "powershell", "bash zsh":
        refusal = f'{program} completion: unsupported shell "{words}": expected bash or zsh\n'
        assert completion(*words.split()) == (2, "", refusal)
    assert completion("--help") == (0, f"usage: source <({program} completion [bash|zsh])\n", "")
