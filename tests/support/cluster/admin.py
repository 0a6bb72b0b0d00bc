"""People who follow the manual in a shell."""

import contextlib
import subprocess

import pytest
import yaml

from support import ROOT
from support.api.fleet import kubectl
from support.api.nvidia_shapes import printed_commands, recipe
from support.cluster.cluster import NODE
from support.cluster.values_file import ValuesFile
from support.containers import image
from support.manual import blocks, example, samples, shows, upgrade_command
from support.sim.node import BIN, eventually

PCI = "feature.node.kubernetes.io/pci-10de.present"
SHARING = "docs/sharing.md"


def labels(cluster):
    return cluster.api("GET", NODE)["metadata"]["labels"]


class Admin:
    """Has a shell in a clone of ndp, on a cluster whose default runtime is NVIDIA's."""

    def __init__(self, cluster, folder, undo):
        self.cluster, self.folder, self.undo = cluster, folder, undo
        (folder / "deploy").symlink_to(ROOT / "deploy")
        (folder / "build").mkdir()
        (folder / "build/image.yaml").write_text('image: {repository: localhost/ndp, tag: ""}\n')

    def run(self, commands, ok=True):
        for word, value in {"REGISTRY": "localhost", "NAMESPACE": "kube-system", '"NODE"': '"node"'}.items():
            commands = commands.replace(word, value)
        env = {"PATH": f"{kubectl().parent}:{ROOT}/build/chart:{BIN}:/usr/bin:/bin", "HOME": str(self.folder),
               "KUBECONFIG": str(self.cluster.kubeconfig)}
        done = subprocess.run(["bash", "-e", "-c", commands], cwd=self.folder, env=env, text=True, timeout=300,
                              stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=False)
        print(commands, done.stdout, sep="\n")
        assert (done.returncode == 0) == ok
        return done.stdout

    def plan(self):
        """The commands of the steps; those of the rollback are then in `rollback`. Helm must know all values."""
        (self.folder / "ndp-values.yaml").unlink(missing_ok=True)
        self.run(recipe("migrate.md", "kubectl ndp migrate >"))
        self.run("helm template deploy/chart -n NAMESPACE -f ndp-values.yaml --set strictValues=true >/dev/null")
        steps, self.rollback = map(printed_commands, self.run("cat ndp-values.yaml").split("\n# Rollback"))
        return steps

    def create(self, path, body):
        made = self.cluster.api("POST", path, body)
        self.undo.callback(self.cluster.api, "DELETE", f"{path}/{made['metadata']['name']}")
        return made


@pytest.fixture
def admin(cluster, tmp_path, request):
    def reset_labels():
        cluster.label_node({name: None for name in labels(cluster) if name.startswith("nvidia.com/")} | {PCI: "true"})

    # Some of these plugins cannot learn that the pods of earlier tests have ended.
    cluster.reset_node()
    with contextlib.ExitStack() as undo:
        undo.enter_context(cluster.toolkit())
        undo.callback(reset_labels)
        # By default our pods mount the node's /, which is a shared mount on real nodes.
        subprocess.run(["mount", "--make-shared", "/"], check=True)
        undo.callback(subprocess.run, ["mount", "--make-private", "/"], check=True)
        yield Admin(cluster, tmp_path, undo)
        if getattr(request.node, "failed", False):
            print(cluster.plugin_logs())
        cluster.clean()


class Reader(Admin):
    """Has installed ndp, and gets the values file from the cluster as the manual says."""

    def __init__(self, cluster, folder):
        super().__init__(cluster, folder, None)
        (folder / "examples").symlink_to(ROOT / "examples")
        self.values = ValuesFile(folder)
        self.follow("helm get values", "docs/install.md")

    def follow(self, text, page=SHARING):
        """Runs the only block that has this text. If that has values, adds them to the file and applies it."""
        (block,) = [each for each in blocks(page) if text in each and not each.startswith("$")]
        if f"```yaml\n{block}" in (ROOT / page).read_text():
            self.values.add(yaml.safe_load(block))
            self.apply()
        else:
            self.run(block)

    def apply(self):
        """The step "Apply your values", to which the guides link."""
        self.follow("-f build/image.yaml\nkubectl", "docs/install.md")

    def upgrade(self):
        self.run(upgrade_command())

    def until_shown(self, text, page=SHARING):
        """Runs the only command with output that has this text. The guides' node has another name, and two GPUs."""
        ((command, shown),) = [each for each in samples(page) if text in each[0]]

        def fits():
            return shows(shown, self.run(command).replace("node ", "gpu-1 ").replace(" 64\n", " 8\n"))

        eventually(fits, f"{page} shows what `{command}` prints", 180, pause=0.1)


@pytest.fixture
def reader(cluster, tmp_path):
    name = example("time-slicing/pod.yaml")[0]["spec"]["containers"][0]["image"]
    cluster.ctr("images", "tag", "--force", image.NAME, name)
    # The minors of MIG devices are only in the simulated /proc.
    cluster.deploy("install", f"mps.root={cluster.dir}/examples-mps", "devicePlugin.env.HOST_ROOT=/driver-root")
    cluster.rolled_out()
    yield Reader(cluster, tmp_path)
    cluster.ctr("images", "remove", name)
