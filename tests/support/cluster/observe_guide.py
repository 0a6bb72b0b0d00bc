"""The commands of docs/observe.md, as they are printed."""

import re
import textwrap

from support import ROOT

GUIDE = "docs/observe.md"


def follow(admin, text, ok=True, **words):
    """Runs the only shell block that has this text, also in a list. `words`: values of its placeholders."""
    blocks = re.findall(r"^ *```sh\n(.*?)^ *```$", (ROOT / GUIDE).read_text(), re.MULTILINE | re.DOTALL)
    (block,) = [textwrap.dedent(each) for each in blocks if text in each]
    for word, value in ({"NODE": "node"} | words).items():
        block = block.replace(word, value)
    return admin.run(block, ok)


def containers_on(cluster, node):
    """Their IDs by pod. It changes if a pod is added, deleted or restarted."""
    return {pod["metadata"]["name"]: [each.get("containerID") for each in pod["status"].get("containerStatuses", [])]
            for pod in cluster.list(f"/api/v1/pods?fieldSelector=spec.nodeName={node}")
            if pod["metadata"]["namespace"] != "ndp-observe" and "deletionTimestamp" not in pod["metadata"]}
