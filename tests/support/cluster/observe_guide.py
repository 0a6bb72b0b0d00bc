"""The commands of docs/observe.md, as they are printed."""

import re
import textwrap

from support import ROOT

GUIDE = "docs/observe.md"


def printed(text, page=GUIDE, **words):
    """The only shell block that has this text, also in a list. `words`: values of its placeholders."""
    blocks = re.findall(r"^ *```sh\n(.*?)^ *```$", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)
    (block,) = [textwrap.dedent(each) for each in blocks if text in each]
    for word, value in ({"NODE": "node"} | words).items():
        block = block.replace(word, value)
    return block


def follow(admin, text, ok=True, **words):
    return admin.run(printed(text, **words), ok)


def follow_twice(admin, text, **words):
    """The guide says that each step can be repeated. Returns the second output."""
    follow(admin, text, **words)
    return follow(admin, text, **words)


def containers_on(cluster, node):
    """Their IDs by pod. It changes if a pod is added, deleted or restarted."""
    return {pod["metadata"]["name"]: [each.get("containerID") for each in pod["status"].get("containerStatuses", [])]
            for pod in cluster.list(f"/api/v1/pods?fieldSelector=spec.nodeName={node}")
            if pod["metadata"]["namespace"] != "ndp-observe" and "deletionTimestamp" not in pod["metadata"]}
