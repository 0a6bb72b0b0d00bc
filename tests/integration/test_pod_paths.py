"""No program opens a path below another process's root or working directory. See docs/dev/design.md."""

import pathlib
import re

import pytest

SOURCES = pathlib.Path(__file__).parents[2] / "src"
# A string literal with `root` or `cwd` as a whole part of a path, however the rest of that path is joined to it.
LINK = re.compile(r'"(?:[^"\s]*/)?(?:root|cwd)(?:/[^"\s]*)?"')
# By file. The selftest calls its own scratch directory so.
HARMLESS = {"node/selftest/container.cc": 'scratch / "root"'}


@pytest.mark.parametrize(("code", "found"), [
    ('os::HostFs("/proc/" + pid + "/root").Read("/etc/hostname")', True),
    ('proc.Read(fmt::format("/{}/root/etc/hostname", pid))', True),
    ('fs::path("/proc") / pid / "cwd" / name', True),
    ('process.Read("root/etc/passwd")', True),
    ('proc.Read("/" + pid + "/cgroup")', False),
    ('Row("--driver-root", "run it as root")', False)])
def test_the_search_finds_such_a_path(code, found):
    assert bool(LINK.search(code)) == found


def test_no_source_builds_such_a_path():
    files = [file for file in SOURCES.rglob("*") if file.suffix in (".cc", ".h") and not file.stem.endswith("_test")]
    assert len(files) > 100
    found = []
    for file in files:
        name = str(file.relative_to(SOURCES))
        text = file.read_text()
        if name in HARMLESS:
            assert HARMLESS[name] in text
            text = text.replace(HARMLESS[name], "")
        found += [f"{name}: {literal}" for literal in LINK.findall(text)]
    assert not found
