#!/usr/bin/env python3
"""Writes the chart's version, and the files that are made from the chart: the tables of values and the plain manifests.

Usage: deploy/generate.py HELM [FOLDER]    FOLDER: where to write instead of deploy/
"""

import json
import pathlib
import re
import string
import subprocess
import sys
from collections.abc import Iterator
from typing import Any

import yaml

DEPLOY = pathlib.Path(__file__).parent
CHART = DEPLOY / "chart"

TABLE_HEAD = """\
# Values of the chart

How to install it: [docs/install.md](../../docs/install.md). `make chart` writes this page from `values.yaml`.

| value | default | meaning |
|---|---|---|
"""

MANIFEST_HEAD = """\
# ndp without Helm, for Kubernetes {version} or later: kubectl apply -f deploy/{name}
# `make chart` writes this file from deploy/chart. See docs/install.md.
"""

POLICY_WARNING = """\
# Do not use Kustomize's namePrefix or nameSuffix: they disable the admission policies in this file.
# The policies recognise the agent by the name of its service account, and a renamed agent could change every node.
"""

# The oldest Kubernetes for each file. From 1.30 on, admission policies limit the agent, and it may label its node.
MANIFESTS = {"ndp.yaml": "1.25", "ndp-1.30.yaml": "1.30"}

# As in NVIDIA's chart, null or an empty value removes these defaults. All other defaults stay.
REMOVABLE = {"affinity", "tolerations", "priorityClassName", "config.fallbackStrategies", "grafanaDashboard.labels"}
EMPTY: dict[str, object] = {"text": "", "words": "", "path": "", "list": [], "map": {}, "texts": {}, "files": {}}


def describe_values(text: str) -> dict[str, str]:
    """The comment above each key of values.yaml, by the key's path."""
    descriptions, path, comment = {}, [], ""
    for line in text.splitlines():
        if match := re.fullmatch(r" *# (.*)", line):
            comment = match[1]
        elif match := re.match(r"( *)(\w+):", line):
            path = path[: len(match[1]) // 2] + [match[2]]
            if comment:
                descriptions[".".join(path)] = comment
            comment = ""
        else:
            comment = ""
    return descriptions


def table_of_values() -> str:
    text = (CHART / "values.yaml").read_text()
    rows = []
    for path, description in describe_values(text).items():
        default = yaml.safe_load(text)
        for key in path.split("."):
            default = default[key]
        shown = json.dumps(default)
        rows.append(f"| `{path}` | {f'`{shown}`' if len(shown) < 50 else 'see `values.yaml`'} | {description} |\n")
    return TABLE_HEAD + "".join(rows)


def known_keys(schema: dict[str, Any], defaults: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, str, object]]:
    """The path and kind of each key, and its value if it is not set."""
    for name, rule in schema["properties"].items():
        path = prefix + name
        if "properties" in rule:
            yield path, "section", {}
            yield from known_keys(rule, defaults.get(name, {}), f"{path}.")
        else:
            kind = rule.get("$ref", "text").rpartition("/")[2]
            yield path, kind, EMPTY.get(kind) if path in REMOVABLE or defaults.get(name) is None else defaults[name]


def table_for_templates() -> str:
    schema = json.loads((CHART / "values.schema.json").read_text())
    keys = known_keys(schema, yaml.safe_load((CHART / "values.yaml").read_text()))
    rows = (f'  "{path}": {json.dumps({"kind": kind, "unset": unset})}' for path, kind, unset in keys)
    return "{\n" + ",\n".join(rows) + "\n}\n"


def plain_manifests(helm: str, name: str, version: str) -> str:
    command = [helm, "template", "nvidia-device-plugin", CHART, "--namespace=kube-system", "--skip-tests",
               "--kube-version", version]
    manifests = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    of_helm = r"^\n|^(# Source:|# WARNING| +helm.sh/chart:| +app.kubernetes.io/managed-by:) .*\n"
    head = MANIFEST_HEAD.format(name=name, version=version)
    if "kind: ValidatingAdmissionPolicy" in manifests:
        head += POLICY_WARNING
    return head + re.sub(of_helm, "", manifests, flags=re.MULTILINE)


def chart_with_version() -> str:
    (version,) = re.findall(r"project\(ndp VERSION (\S+)", (DEPLOY.parent / "CMakeLists.txt").read_text())
    return re.sub(r"^(version|appVersion): .*", rf"\1: {version}", (CHART / "Chart.yaml").read_text(), flags=re.MULTILINE)


def tag_simulator_image() -> None:
    """Without the tag of its archive, a node would try to pull an image that it has imported."""
    file = DEPLOY.parent / "examples/simulator/daemonset.yaml"
    version = yaml.safe_load(chart_with_version())["version"]
    file.write_text(re.sub(r"(localhost/ndp-simulator):.*", rf"\1:{version}", file.read_text()))


def observer_manifest() -> str:
    affinity = (DEPLOY.parent / "examples/pause-monitors/affinity.yaml").read_text()
    return string.Template((DEPLOY / "observe.yaml.in").read_text()).substitute(
        version=yaml.safe_load(chart_with_version())["appVersion"], affinity="\n      ".join(affinity.splitlines()))


def main(helm: str, folder: str = str(DEPLOY)) -> None:
    if folder == str(DEPLOY):
        tag_simulator_image()
    (pathlib.Path(folder) / "chart/files").mkdir(parents=True, exist_ok=True)
    (pathlib.Path(folder) / "chart/Chart.yaml").write_text(chart_with_version())
    (pathlib.Path(folder) / "chart/files/keys.json").write_text(table_for_templates())
    (pathlib.Path(folder) / "chart/README.md").write_text(table_of_values())
    (pathlib.Path(folder) / "ndp-observe.yaml").write_text(observer_manifest())
    for name, version in MANIFESTS.items():
        (pathlib.Path(folder) / name).write_text(plain_manifests(helm, name, version))


if __name__ == "__main__":
    if len(sys.argv) not in (2, 3):
        sys.exit(__doc__)
    main(*sys.argv[1:])
