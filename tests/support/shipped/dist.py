"""The files of `make dist`."""

import re
import subprocess

from support import ROOT

DIST = ROOT / "build/dist"
HELM = ROOT / "build/chart/helm"
(VERSION,) = re.findall(r"project\(ndp VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())
ARCHITECTURES = ["amd64", "arm64"]


def output(*command, cwd=DIST, **options):
    return subprocess.run(command, cwd=cwd, stdout=subprocess.PIPE, text=True, check=True, **options).stdout
