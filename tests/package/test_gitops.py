"""The reference's steps for Argo CD and Flux, with a registry on this machine."""

import re
import shutil

import yaml

from support import ROOT
from support.manual import blocks
from support.shipped.dist import HELM, VERSION, output
from support.shipped.registry import readme_commands, running_registry


def test_the_pushed_chart_is_where_the_helm_release_looks_and_takes_its_values(tmp_path):
    shutil.copytree(ROOT / "deploy/chart", tmp_path / "deploy/chart")
    with running_registry(tmp_path / "registry") as (host, env):
        commands, objects = (block.replace("registry.example", host) for block in blocks("docs/reference/install.md")
                             if "helm package" in block or "kind: HelmRelease" in block)
        make, package, push = (line.split() for line in commands.splitlines())
        assert make[1:] == readme_commands(f"{host}/team", tmp_path)[0]  # test_publish.py runs that command
        assert package[0] == push[0] == "helm"
        output(HELM, *package[1:], cwd=tmp_path, env=env)
        output(HELM, *push[1:], "--plain-http", cwd=tmp_path, env=env)

        source, release = yaml.safe_load_all(objects)
        manifests = output(HELM, "template", release["metadata"]["name"], source["spec"]["url"], "--plain-http",
                           "--version", source["spec"]["ref"]["tag"], "--namespace", release["metadata"]["namespace"],
                           "-f", "-", input=yaml.safe_dump(release["spec"]["values"]), cwd=tmp_path, env=env)
    assert set(re.findall(r"(?m)^ +image: (.*)", manifests)) == {f"{host}/team/ndp:{VERSION}"}
    # The guides' commands name this DaemonSet.
    assert [(each["metadata"]["namespace"], each["metadata"]["name"]) for each in yaml.safe_load_all(manifests)
            if each and each["kind"] == "DaemonSet"] == [("kube-system", "nvidia-device-plugin")]
