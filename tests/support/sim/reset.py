"""What `ndp reset` calls and prints, and processes that are in its way."""

from support.sim.node import eventually
from support.sim.smi import Smi

ONE_RESET = ["-pm 0", "--gpu-reset", "-pm 1"]


def said(node, *args, ok=False):
    return " ".join(node.ndp("reset", *args, ok=ok).split())


def until(plugin, *words, **fields):
    return eventually(lambda: plugin.conditions(*words, **fields), f"a condition {words} {fields}", pause=0.1)[0]


def without_kubelet(node, *args, **more):
    """Then a reset waits for no admission."""
    node.sim("function --function nvmlEventSetWait_v2 --error timeout")
    node.kubelet_dir.mkdir(exist_ok=True)
    plugin = node.start_plugin(*args, **more)
    eventually(lambda: plugin.status()["resources"], "there are devices")
    return plugin, Smi(node)


def show_process(node, pid, name, *files):
    folder = node.root / f"proc/{pid}"
    (folder / "fd").mkdir(parents=True)
    (folder / "comm").write_text(f"{name}\n")
    for number, file in enumerate(files):
        (folder / f"fd/{number}").symlink_to(file)
