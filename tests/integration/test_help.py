"""Each command's --help says what it does, has its own example, and lists the options that affect it."""

import re
import subprocess

import pytest

from support.sim.node import BIN


def help_of(program, *words):
    return subprocess.run([BIN / program, *words, "--help"], capture_output=True, text=True, timeout=60,
                          check=True).stdout


def commands_below(*command):
    listed = re.search(r"^(?:sub)?commands:\n(.*?)\n$", help_of(*command), re.I | re.M | re.S)
    for word in re.findall(r"^  ([a-z-]+) ", listed[1] if listed else "", re.M):
        yield [*command, word]
        yield from commands_below(*command, word)


def options_in(text):
    return {flag for row in re.findall(r"^ +(-\S+(?:, +-\S+)?)", text, re.M) for flag in re.findall(r"-[\w-]+", row)}


@pytest.mark.parametrize("program", ["ndp", "ndp-kube", "ndp-sim"])
def test_each_command_has_a_description_and_its_own_example(program):
    commands = list(commands_below(program))
    assert len(commands) > 10
    for command in commands:
        text, name = help_of(*command), " ".join(command).replace("ndp-kube kubectl", "kubectl ndp")
        assert re.match(r"\s*[A-Za-z]+,? \D", text), name
        examples = re.findall(r"^ {0,2}((?:ndp|kubectl).*?)(?:  |$)", text.partition("Examples:")[2], re.M)
        assert examples and all(each.startswith(name) for each in examples), name
        if "subcommands:" not in text.lower():
            assert set(re.findall(r" (--?[a-z][\w-]*)", " ".join(examples))) <= options_in(text), name
        if program == "ndp":  # the man page indents it by four
            assert max(map(len, text.splitlines())) <= 76, name


@pytest.mark.parametrize(("command", "listed", "unlisted"), [
    ("ndp observe", "--listen-address --kernel-log", "--kubelet-socket --mig-layout --dra-evict"),
    ("ndp service", "--mig-layout", "--fail-on-init-error --exit-on-stale-injection"),
    ("ndp health clear", "--kubelet-socket", "--reason"),
    ("kubectl-ndp", "--all -o -l", "-n"),
    ("kubectl-ndp top", "-n -o -l", "--all"),
    ("kubectl-ndp move", "-l --selector", "-n"),
    ("kubectl-ndp observe", "-n -o --context", "--all"),
    ("kubectl-ndp why", "-n --context", "--all -o -l"),
])
def test_a_command_lists_only_its_options(command, listed, unlisted):
    assert options_in(help_of(*command.split())) & set(f"{listed} {unlisted}".split()) == set(listed.split())
