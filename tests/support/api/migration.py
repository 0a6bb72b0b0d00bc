"""NVIDIA's installations in a fake cluster, and the plan that `kubectl ndp migrate` prints for them."""

import json
import re
import subprocess

import yaml

from support.api.nvidia_shapes import DEPLOY, operator_daemonsets, printed_commands
from support.sim.node import BIN, GPU, LIMIT_S

POLICY = "/apis/nvidia.com/v1/clusterpolicies/cluster-policy"
OLD_OPERATOR = {f"{DEPLOY}.device-plugin": "true", f"{DEPLOY}.driver": "true"}
NEW_OPERATOR = OLD_OPERATOR | {f"{DEPLOY}.client": "true"}
FLUX = {"helm.toolkit.fluxcd.io/name": "nvdp", "helm.toolkit.fluxcd.io/namespace": "infra"}


def put(fleet, made, namespace="gpu", pods=1):
    fleet.api.put(f"/apis/apps/v1/namespaces/{namespace}/daemonsets/{made['metadata']['name']}",
                  status={"desiredNumberScheduled": pods}, **made)


def put_operator(fleet, mps_pods=0, **spec):
    fleet.api.put(POLICY, spec=spec)
    plugin, mps = operator_daemonsets(fleet.api.objects[POLICY])
    put(fleet, plugin)
    put(fleet, mps, pods=mps_pods)


def pod_of(made):
    return made["spec"]["template"]["spec"]


def check_length(steps):
    """Each part of a command has its own line. The user's paths, in flags, may be long."""
    for step in steps:
        assert len(step["text"]) <= 360, step
        assert all(len(line) <= 160 or "--kubeconfig" in line for line in step["command"].split(" && ")), step


class Plan:
    def __init__(self, fleet, *args, status=0):
        def run(*more):
            done = subprocess.run([BIN / "kubectl-ndp", "migrate", *args, *more], capture_output=True, text=True,
                                  timeout=LIMIT_S, env=fleet.env, check=False)
            assert done.returncode == status, done.stdout + done.stderr
            return done

        self.text = run().stdout
        print(self.text)
        as_json = run("-o", "json")
        parts = json.loads(as_json.stdout)
        self.values = yaml.safe_load(self.text)
        self.commands, self.rollback = map(printed_commands, self.text.split("\n# Rollback"))
        assert self.values == parts["values"]
        assert self.commands == [step["command"] for step in parts["steps"] if step["command"]]
        assert self.rollback == [step["command"] for step in parts["wayBack"] if step["command"]]
        assert as_json.stderr.count("solve this first: ") == len(parts["problems"])
        self.problems, self.notes = "\n".join(parts["problems"]), "\n".join(parts["notes"])
        self.steps, self.way_back = ("\n".join(step["text"] for step in parts[key]) for key in ["steps", "wayBack"])
        check_length(parts["steps"] + parts["wayBack"])
        assert re.search("Uninstall ndp|Roll back to|Restore the old chart", self.way_back)


def report(healthy=0, *blocks, **more):
    """Of a node with one GPU."""
    return {"summary": "", "driver": {"open": True}, "gpus": [{"index": 0, "uuid": "GPU-0"}],
            "resources": [{"name": GPU, "capacity": 1, "healthy": healthy}],
            "conditions": [{"reason": each, "message": f"it has {each}", "blocks": True} for each in blocks]} | more
