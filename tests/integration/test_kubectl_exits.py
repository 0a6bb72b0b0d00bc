"""`kubectl ndp why` for programs that keep exiting on a healthy GPU."""

import pytest


def step_for(fleet, ended, state="waiting", kind="containerStatuses", strategy="cdi-mounts"):
    fleet.add_node("n1")
    fleet.add_plugin("n1", gpus=[{"index": 0, "uuid": "GPU-0", "pods": ["ml/p"]}], deviceList={"strategy": strategy})
    states = {"waiting": {"reason": "CrashLoopBackOff"}, "terminated": ended, "running": {}}
    status = {"name": "c", "state": {state: states[state]}, "lastState": {"terminated": ended}}
    fleet.add_pod("ml/p", "n1", **{kind: [status]})
    fleet.api.objects["/api/v1/namespaces/ml/pods/p"]["spec"]["restartPolicy"] = "Always"
    return " ".join(fleet.run("why", "ml/p").split("Next step:")[1].split())


@pytest.mark.parametrize(("message", "strategy", "step"), [
    ("Cannot load libnvcuvid.so.1", "envvar", "add video to"),
    ("Cannot load libnvcuvid.so.1", "cdi-mounts", "install the driver's video packages"),
    ("failed to allocate 2G: CUDA_ERROR_OUT_OF_MEMORY", "envvar", "reduce the GPU memory"),
    ("cudaMalloc failed: out of memory", "cdi-mounts", "reduce the GPU memory"),
    ("fatal error: out of memory", "cdi-mounts", "kubectl logs")])
def test_the_likeliest_cure_comes_first(fleet, message, strategy, step):
    assert step_for(fleet, {"exitCode": 1, "message": message}, strategy=strategy).startswith(step)


@pytest.mark.parametrize(("state", "code", "kind", "loops"), [
    ("waiting", 0, "containerStatuses", True), ("terminated", 0, "containerStatuses", True),
    ("waiting", 1, "containerStatuses", False), ("running", 0, "containerStatuses", False),
    ("terminated", 0, "initContainerStatuses", False)])
def test_a_program_that_keeps_succeeding_needs_another_restart_policy(fleet, state, code, kind, loops):
    assert ("restartPolicy: Never" in step_for(fleet, {"exitCode": code}, state, kind)) == loops
