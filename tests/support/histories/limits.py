"""The known limitations in docs/reference/sharing.md, "Changes under running pods".

Each is a precondition that follows from the history and the machine, never from what ndp reports. A rule excuses a
violation only for the pod that meets it.
"""

from __future__ import annotations

import collections
import re
from collections.abc import Iterator

from support.histories.kubernetes import Pod
from support.histories.plan import mig_profiles, mps_resource
from support.histories.world import World

IDLE_CLIENT, LEFT_DRA, MIG_AT_BOOT, MPS_MODE = "idle-mps-client", "left-dra", "mig-at-boot", "mode-of-mps"


def observe(w: World) -> None:
    """Notes in `Pod.limits` which preconditions each pod has met. Call it after each look."""
    for pod in w.k8s.pods:
        gpus = w.gpus_of(pod)
        if not pod.pipe or (pod.pipe.parent.name == mps_resource(w.settings) and not any(map(w.is_excluded, gpus))):
            pod.limits.discard(IDLE_CLIENT)
        elif not (pod.busy and pod.mps_client):
            pod.limits.add(IDLE_CLIENT)

        pod.limits.discard(LEFT_DRA)
        if pod.has_claim and w.settings["api"] != "dra":
            pod.limits.add(LEFT_DRA)

        if pod.answer is not None:
            pod.limits.discard(MIG_AT_BOOT)
            pod.layouts = [collections.Counter(each["profile"] for each in gpu.sim["mig"]) for gpu in gpus]
        elif pod.has_run and pod.layouts and w.settings["layout"] != "no" and any(
                had != mig_profiles(w.settings, gpu.number) or (had and gpu.fenced)
                for gpu, had in zip(gpus, pod.layouts, strict=True)):
            pod.limits.add(MIG_AT_BOOT)


def of_node(w: World) -> set[str]:
    """Time-slicing has followed MPS and whole GPUs, while an MPS pod still keeps its daemon running."""
    has_client = any(pod.got_mps and pod.busy for pod in w.k8s.running())
    in_order = re.search(r"mps\d (slices\d |no )*no( slices\d)+$", " ".join(w.shares))
    return {MPS_MODE} if in_order and has_client and any(gpu.exclusive for gpu in w.gpus) else set()


def unless(limit: str, w: World, pod: Pod | None, violation: str) -> Iterator[str]:
    """Yields the violation, unless the pod or the node has met the precondition of this limitation."""
    if limit in (pod.limits if pod else of_node(w)):
        w.excused.add(limit)
    else:
        yield violation
