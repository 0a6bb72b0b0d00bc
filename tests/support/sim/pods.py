"""Pods on a simulated node, through either API, and what a container runtime would give their containers."""

from __future__ import annotations

import json
import pathlib
from typing import Any

from support.sim.dra import Dra
from support.sim.node import GPU, Node, Plugin, eventually

APIS = ["device-plugin", "dra"]
Edits = dict[str, list[Any]]  # as in a CDI file


class Instance:
    """One ndp on a node of node_kinds.py."""

    def __init__(self, node: Node, api: str, *args: str, **more: Any) -> None:
        self.node = node
        if node.kubelet is None:
            (node.dir / "cdi").symlink_to(node.root / "run/cdi")
            node.start_kubelet()
        self.dra = Dra(node, f"agent{len(node.plugins)}", containerRuntimeVersion="containerd://1.7.28") \
            if api == "dra" else None
        self.plugin: Plugin = (self.dra.start if self.dra else node.start_plugin)(f"--api={api}", *args, **more)

    def serve(self, devices: int) -> Instance:
        if self.dra:
            self.dra.register()
        eventually(lambda: self.plugin.status()["resources"][0]["registration"]["registered"]
                   and self.offered() == devices, f"{devices} devices are offered")
        return self

    def offered(self) -> int:
        if self.dra:
            return sum("taints" not in each for each in self.dra.devices().values())
        return int(self.node.resources().get(GPU, {}).get("allocatable", 0))

    def way(self) -> dict[str, Any]:
        return dict(self.plugin.status()["deviceList"])

    def admit(self, pod: str, *devices: str) -> dict[str, Any]:
        """What the kubelet stores for a pod. With the device plugin, only the number of `devices` counts."""
        if not self.dra:
            return dict(self.node.allocate(len(devices), pod=pod)["response"])
        outcome = self.dra.prepare(pod, *devices)
        assert isinstance(outcome, list), outcome
        return {"cdiDevices": [each[3] for each in outcome], "mounts": [], "devices": [], "envs": {}}

    def end(self, pod: str) -> None:
        if self.dra:
            self.dra.unprepare(pod)
        else:
            self.node.do("release", pod=pod)


def edits_of(node: Node, *answers: dict[str, Any]) -> Edits:
    """For a container that starts now. KeyError if no file has one of its CDI names."""
    entries = {}
    for file in (node.dir / "cdi").glob("k8s.*"):
        spec = json.loads(file.read_text())
        entries |= {f"{spec['kind']}={each['name']}": [spec["containerEdits"], each["containerEdits"]]
                    for each in spec["devices"]}
    parts = []
    for answer in answers:
        parts.append({"mounts": answer["mounts"], "env": [f"{key}={value}" for key, value in answer["envs"].items()],
                      "deviceNodes": [{"path": each["containerPath"]} for each in answer["devices"]]})
        for name in answer["cdiDevices"]:
            parts += [part for part in entries[name] if part not in parts]
    return {key: [item for part in parts for item in part.get(key, [])]
            for key in ["mounts", "env", "deviceNodes", "hooks"]}


def has_limit(edits: Edits) -> bool:
    return any("ndp-limit" in word for hook in edits["hooks"] for word in hook["args"])


def can_start(node: Node, edits: Edits) -> bool:
    """Whether the node has the programs of the hooks that must not fail."""
    programs = {hook["path"] for hook in edits["hooks"]} | ({"/usr/bin/nvidia-ctk"} if has_limit(edits) else set())
    return all((node.root / each[1:]).exists() for each in programs)


def on_node(node: Node, path: str) -> pathlib.Path:
    """The file that a runtime finds at this path of the node. An absolute link starts at the node's root."""
    own = path.removeprefix("/var/lib/kubelet/device-plugins/")
    if own != path:
        return node.kubelet_dir / own
    found = node.root
    for name in pathlib.PurePath(path).parts[1:]:
        found = found.parent if name == ".." and found != node.root else found / name
        if found.is_symlink():
            found = on_node(node, str("/" / found.parent.relative_to(node.root) / found.readlink()))
    return found


def missing_sources(node: Node, edits: Edits) -> list[str]:
    """The mounts for which a runtime would find nothing on the node."""
    return [each["hostPath"] for each in edits["mounts"] if not on_node(node, each["hostPath"]).exists()]
