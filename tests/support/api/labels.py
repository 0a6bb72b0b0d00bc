"""An agent that writes the labels of its node."""

from support.api.agent import NODE


def start(agent, pod="ndp-1"):
    agent.start_as_in_chart("--label-node", pod=pod)


def label(api, changes):
    with api.changed:
        api.answer("PATCH", NODE, {}, {"metadata": {"labels": changes}})


def labels(api):
    return api.objects[NODE]["metadata"]["labels"]
