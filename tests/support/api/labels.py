"""An agent that writes the labels of its node."""

from support.api.agent import NODE


def start(agent, pod="ndp-1"):
    """With the options and rights that the chart gives it."""
    agent.api.refuse["/pods"] = 403
    agent.api.put("/apis/apps/v1/namespaces/gpu/daemonsets/ndp")
    agent.start("--label-node", f"--pod-name={pod}", f"--pod-uid=uid-{pod}", "--daemonset-name=ndp")


def label(api, changes):
    with api.changed:
        api.answer("PATCH", NODE, {}, {"metadata": {"labels": changes}})


def labels(api):
    return api.objects[NODE]["metadata"]["labels"]
