"""The last step of the release workflow, with stand-ins for gh, otool and the program."""

import hashlib
import json
import shutil
import subprocess
import sys
import tarfile

import pytest
import yaml

from support import ROOT

JOBS = yaml.safe_load((ROOT / ".github/workflows/release.yml").read_text())["jobs"]
ARCHIVE = "kubectl-ndp-1.2.3-darwin-arm64.tar.gz"
LINUX = {"selector": {"matchLabels": {"os": "linux", "arch": "amd64"}}, "uri": "https://git.example/v1.2.3/linux.tgz"}
SYSTEM = ["/usr/lib/libc++.1.dylib", "/System/Library/Frameworks/CoreFoundation.framework/Versions/A/CoreFoundation"]


@pytest.fixture
def runner(tmp_path):
    for name, text in {
        "release/kubectl-ndp.yaml": json.dumps({"spec": {"version": "v1.2.3", "platforms": [LINUX]}}),
        "release/linux.tgz": "",
        "release/SHA256SUMS": f"outdated  kubectl-ndp.yaml\n{hashlib.sha256().hexdigest()}  linux.tgz\n",
        "bin/gh": '#!/bin/sh\nif [ "$2" = download ]; then cp -r release build/dist; else shift 4; cp "$@" release; fi',
        "bin/otool": '#!/bin/sh\necho "$2:"; cat linked',
        "build/tools/bin/python": f'#!/bin/sh\nexec "{sys.executable}" "$@"',
        "build/portable/bin/kubectl-ndp": "program",
        "build/libraries/conda-meta/fmt.json": json.dumps(
            {"name": "fmt", "version": "11", "license": "MIT", "extracted_package_dir": "cache"}),
        "cache/info/licenses/LICENSE": "text",
    }.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    return tmp_path


def publish(runner, libraries):
    shutil.rmtree(runner / "build/dist", ignore_errors=True)
    (runner / "linked").write_text("".join(f"\t{name} (compatibility version 1.0.0)\n" for name in libraries))
    return subprocess.run(["sh", "-ec", JOBS["macos"]["steps"][-1]["run"]], cwd=runner, text=True, check=False,
                          capture_output=True, env={"PATH": f"{runner}/bin:/usr/bin:/bin", "GITHUB_REF_NAME": "v1.2.3"})


def test_the_release_gains_one_entry_even_if_the_job_is_retried(runner):
    assert [publish(runner, SYSTEM).stderr for _ in range(2)] == ["", ""]
    release = runner / "release"
    assert yaml.safe_load((release / "kubectl-ndp.yaml").read_text())["spec"]["platforms"] == [LINUX, {
        "selector": {"matchLabels": {"os": "darwin", "arch": "arm64"}}, "uri": f"https://git.example/v1.2.3/{ARCHIVE}",
        "sha256": hashlib.sha256((release / ARCHIVE).read_bytes()).hexdigest(), "bin": "kubectl-ndp"}]
    assert subprocess.check_output(["sha256sum", "-c", "SHA256SUMS"], cwd=release, text=True).count(": OK") == 3
    with tarfile.open(release / ARCHIVE) as archive:
        assert archive.getmember("kubectl-ndp").mode == 0o755 and "licenses/fmt/LICENSE" in archive.getnames()


@pytest.mark.parametrize("library", ["/opt/homebrew/lib/libfmt.dylib", "@rpath/libc++.1.dylib", "/usr/local/a.dylib"])
def test_nothing_is_published_with_another_library(runner, library):
    before = {file: file.read_bytes() for file in runner.glob("release/*")}
    done = publish(runner, [*SYSTEM, library])
    assert done.returncode == 1 and f"needs {library};" in done.stderr
    assert {file: file.read_bytes() for file in runner.glob("release/*")} == before


def test_a_failed_smoke_test_stops_only_the_archive_for_macos():
    steps = JOBS["macos"]["steps"]
    assert "needs" not in JOBS["publish"] and JOBS["macos"]["continue-on-error"]
    assert "test_smoke.py" in steps[-2]["run"] and not any(step.keys() & {"if", "continue-on-error"} for step in steps)
