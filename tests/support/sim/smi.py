"""A script around the simulated nvidia-smi, so that tests can see its calls and stop time in them."""

from __future__ import annotations

import json
import pathlib
import subprocess

from support.sim.node import Node, eventually

SCRIPT = """#!/bin/sh
cd {folder}
[ "$3" = --gpu-reset ] && cp {checkpoint} "checkpoint-$$-$2"
{program} "$@"
status=$?
[ "$3" = --gpu-reset ] && echo "$2 $status" >>resets
case $3 in --query*) ;; *) echo "$*" >>calls; esac
while [ -e "hold $3$4" ]; do echo $$ >pid; mv pid held; sleep 0.2; done
exit $status
"""


class Smi:
    def __init__(self, node: Node) -> None:
        self.node = node
        self.folder = node.dir / "smi"
        self.folder.mkdir()
        (self.folder / "calls").touch()
        (self.folder / "resets").touch()
        self.program = node.root / "usr/bin/nvidia-smi"
        self.script = node.root / "usr/local/bin/nvidia-smi"  # this directory is searched first
        self.script.parent.mkdir(parents=True, exist_ok=True)
        checkpoint = node.kubelet_dir / "kubelet_internal_checkpoint"
        self.script.write_text(SCRIPT.format(folder=self.folder, program=self.program, checkpoint=checkpoint))
        self.script.chmod(0o755)

    def calls(self) -> list[str]:
        """Those that change a GPU, without `-i GPU`."""
        return [line.split(" ", 2)[2] for line in (self.folder / "calls").read_text().splitlines()]

    def resets(self) -> list[tuple[str, bool]]:
        """The PCI address of each reset, and whether it has worked."""
        return [(line.split()[0], line.split()[1] == "0") for line in (self.folder / "resets").read_text().splitlines()]

    def hold(self, call: str) -> pathlib.Path:
        """This call does its work, but does not return until the file is removed."""
        (self.folder / "held").unlink(missing_ok=True)
        file = self.folder / f"hold {call.replace(' ', '')}"
        file.touch()
        return file

    def until_held(self) -> int:
        return int(eventually((self.folder / "held").read_text, "nvidia-smi is called"))

    def has_persistence(self, gpu: int) -> bool:
        query = [str(self.program), "-i", str(gpu), "--query-gpu=persistence_mode", "--format=csv,noheader"]
        return subprocess.check_output(query, text=True).strip() == "Enabled"

    def reset_under_pods(self) -> list[str]:
        """The GPUs that a pod held at the moment of their reset."""
        return [gpu["uuid"] for gpu in self.node.gpus() for file in self.folder.glob(f"checkpoint-*-{gpu['pci']}")
                if gpu["uuid"] in str(json.loads(file.read_text())["Data"]["PodDeviceEntries"])]
