"""Runs the commands of the guide to DRA as they are printed."""

import subprocess

from support import ROOT
from support.api.fleet import kubectl
from support.cluster.cluster import ClusterPod
from support.containers import image
from support.manual import example, samples, shows
from support.sim.node import BIN, eventually

GUIDE = "docs/dra.md"


def run_sample(cluster, command):
    """Runs the command that ends like this in the guide, until it prints what the guide shows."""
    ((line, shown),) = [each for each in samples(GUIDE) if each[0].endswith(command)]

    def prints_it():
        said = shell(cluster, line)
        print(f"$ {line}\n{said}")
        assert shows(shown, said) or " apply " not in line, f"{GUIDE} shows:\n{shown}"
        return shows(shown, said)

    eventually(prints_it, f"`{line}` prints what {GUIDE} shows", pause=0.3)


def shell(cluster, line):
    env = {"PATH": f"{kubectl().parent}:{BIN}:/usr/bin:/bin", "HOME": str(cluster.dir),
           "KUBECONFIG": str(cluster.kubeconfig)}
    return subprocess.run(["bash", "-c", line], cwd=ROOT, env=env, text=True, timeout=180, check=False,
                          stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT).stdout


def start_example(cluster, name):
    """As the guide does. The image of the tests stands in for that of the example."""
    _, pod = example(f"{name}/pod.yaml")
    cluster.ctr("images", "tag", "--force", image.NAME, pod["spec"]["containers"][0]["image"])
    run_sample(cluster, f"apply -f examples/{name}/pod.yaml")
    return ClusterPod(cluster, pod["metadata"]["name"], None)
