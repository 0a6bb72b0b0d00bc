"""What a kubelet before 1.32 shows of the pod that it admitted last. The stand-in and real ones are held to this."""

import json
import pathlib

from support.sim.dra import Call, fields, text

# With a volume, as nearly all pods have.
TRACES = {"running": {"checkpoint", "answer", "directory", "containers", "volume type", "volume", "cgroup"},
          "completed": {"checkpoint", "answer", "directory", "containers", "volume type"},
          "deleted": {"checkpoint"}}


def traces(uid: str, name: str, plugins: pathlib.Path, cgroups: pathlib.Path) -> set[str]:
    """`plugins`: the kubelet's directory for device plugins. `cgroups`: its `kubepods`."""
    directory = plugins.parent / "pods" / uid
    (answer,) = Call(plugins.parent / "pod-resources/kubelet.sock", "/v1.PodResourcesLister/List", b"").messages
    entries = json.loads((plugins / "kubelet_internal_checkpoint").read_text())["Data"]["PodDeviceEntries"] or []
    found = {"checkpoint": any(entry["PodUID"] == uid for entry in entries),
             "answer": any(text(pod, 1) == name and any(fields(container, 2) for container in fields(pod, 3))
                           for pod in fields(answer, 1)),
             "directory": directory.exists(), "containers": any(directory.glob("containers/*")),
             "volume type": any(directory.glob("volumes/*")), "volume": any(directory.glob("volumes/*/*")),
             "cgroup": (cgroups / "besteffort" / f"pod{uid}").exists()}
    return {trace for trace, exists in found.items() if exists}
