"""A node whose toolkit can limit the memory of the device plugin's replicas."""

from support.sim.node import GPU

HOOK = "apply-cuda-memory-limits"
HOOKS_1_17 = {"create-symlinks", "update-ldcache", "enable-cuda-compat"}
HOOKS_1_20_0 = HOOKS_1_17 | {"disable-device-node-modification", "update-application-profile"}
HOOKS_1_20_1 = HOOKS_1_20_0 | {HOOK}
REASON = "MemoryLimitNotEnforced"


def config(*strategies, **entry):
    return {"flags": {"plugin": {"deviceListStrategy": list(strategies or ["cdi-cri"])}},
            "sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 4} | entry]}}}


def install(node, path, words=()):
    """A file with these words. The first lies across two of the blocks that the plugin reads."""
    file = node.root / path
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_text("\0" * 65530 + "".join(sorted(words)))
    file.chmod(0o755)


def hooks_of(node, name):
    (entry,) = [entry for entry in node.cdi()["devices"] if name.endswith("=" + entry["name"])]
    return [hook for hook in entry["containerEdits"]["hooks"] if HOOK in hook["args"]]


def up(node, profile):
    node.up(profile)
    node.sim("driver upgrade", "--version", "615.20.01")
    node.start_kubelet()
