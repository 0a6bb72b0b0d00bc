"""What ndp hands out exists: answers and CDI files follow the driver's sockets and files without a signal."""

import ctypes
import os
import shutil

import pytest

from support.sim.node import eventually
from support.sim.node_kinds import CDI, CONFIG, KINDS, TOOLKIT, TOOLKIT_CONFIG, containerd, k3s, put
from support.sim.pods import APIS, Instance, edits_of, missing_sources

K3S = KINDS["k3s with the toolkit"]
EXACT = "--cdi-feature-flags=nvidia-layout-for-claims"
SOCKET = "/run/nvidia-persistenced/socket"


def start(node, api, strategy, *args):
    return Instance(node, api, f"--device-list-strategy={strategy}", "--rescan-interval=200ms", *args).serve(4)


def sources(edits):
    return {each["hostPath"] for each in edits["mounts"]}


def links(edits):
    return {word.split("::")[1] for hook in edits["hooks"] for word in hook["args"] if "::/usr" in word}


@pytest.mark.parametrize(("api", "strategy", "args"), [
    *[("device-plugin", each, []) for each in ["auto", "cdi-cri", "cdi-annotations,cdi-cri", "driver-mounts"]],
    ("dra", "auto", []), ("dra", "driver-mounts", []), ("dra", "auto", [EXACT])])
def test_sockets_and_files_go_come_and_are_replaced(node, api, strategy, args):
    K3S.up(node)
    node.sim("set --persistence 0")  # as Ubuntu's daemon leaves it, so no scan sees a change
    ndp = start(node, api, strategy, *args)
    old = ndp.admit("old", "gpu-0")

    def follows(path, is_there):
        def is_right():
            new = ndp.admit("new", "gpu-1")
            # The kubelet keeps an answer with plain mounts, and only CDI files can change.
            found = [edits_of(node, each) for each in ([new, old] if old["cdiDevices"] else [new])]
            ndp.end("new")
            return all((path in sources(each)) == is_there and not missing_sources(node, each) for each in found)
        eventually(is_right, f"{path} is {'mounted' if is_there else 'left out'}")

    has_sockets = strategy != "driver-mounts"
    follows(SOCKET, has_sockets)
    for path in [SOCKET, "/usr/share/glvnd/egl_vendor.d/10_nvidia.json", "/usr/bin/nvidia-debugdump"]:
        aside = (node.root / path[1:]).rename(node.dir / "aside")
        follows(path, False)
        aside.rename(node.root / path[1:])
        follows(path, has_sockets or path != SOCKET)

    (before,) = node.root.glob("usr/lib/*/libnvidia-egl-gbm.so.1.*")
    after = before.with_name("libnvidia-egl-gbm.so.1.9.9")
    shutil.copy(before, after)
    before.with_name("libnvidia-egl-gbm.so.1").unlink(missing_ok=True)
    before.unlink()
    follows(f"/{after.relative_to(node.root)}", True)
    ndp.end("old")
    eventually(lambda: ndp.offered() == 4, "all GPUs are offered")


@pytest.mark.parametrize("api", APIS)
def test_a_poll_without_a_change_writes_no_file(node, api):
    K3S.up(node)
    ndp = start(node, api, "auto")
    ndp.admit("pod", "gpu-0")
    node.until_called("nvmlDeviceGetCount_v2", 4)
    before = {file: file.stat().st_mtime_ns for file in (node.dir / "cdi").glob("k8s*")}
    node.until_called("nvmlDeviceGetCount_v2", 4)
    assert before and before == {file: file.stat().st_mtime_ns for file in before}


@pytest.mark.parametrize(("api", "strategy"), [(APIS[0], "auto"), (APIS[0], "driver-mounts"), (APIS[1], "auto")])
def test_the_search_is_repeated_only_after_a_change(node, api, strategy):
    K3S.up(node)
    ndp = start(node, api, strategy)
    (library,) = node.root.glob("usr/lib/*/libnvidia-encode.so.*.*")
    libc, in_open = ctypes.CDLL(None), 0x20
    with open(libc.inotify_init1(os.O_NONBLOCK), "rb", 0) as events:
        assert libc.inotify_add_watch(events.fileno(), bytes(library), in_open) > 0

        def is_at_rest():
            node.until_called("nvmlDeviceGetCount_v2", 6)
            return not events.read()

        eventually(is_at_rest, "several polls open no library")
        library.with_name("libnew.so.1").touch()
        eventually(events.read, "the libraries are read again")
    assert ndp.offered() == 4


@pytest.mark.parametrize("api", APIS)
def test_the_layout_follows_the_hooks_and_the_runtime(node, api):
    K3S.up(node)
    ndp = start(node, api, "auto")
    answer = ndp.admit("pod", "gpu-0")
    (real,) = [f"/{each.relative_to(node.root)}" for each in node.root.glob("usr/lib/*/libnvidia-encode.so.*.*")]
    name = real.rsplit(".so.")[0] + ".so.1"

    def layout():
        edits = edits_of(node, answer)
        mounted = {each["containerPath"] for each in edits["mounts"]}
        return real in mounted, name in mounted, name in links(edits)

    assert layout() == (True, False, True)
    put(node.root, {TOOLKIT_CONFIG: '[nvidia-container-runtime]\nruntimes = ["/usr/bin/crun", "runc"]\n'})
    eventually(lambda: layout() == (True, True, False), "NVIDIA's runtime may call crun")
    (node.root / "usr/bin/nvidia-ctk").unlink()
    eventually(lambda: layout() == (False, True, False), "there are no hooks")
    put(node.root, TOOLKIT)
    eventually(lambda: layout() == (True, False, True), "the hooks are back")
    put(node.root, k3s(3) | {CONFIG: containerd(3, program="/usr/bin/crun"), "proc/700/cmdline": "containerd\0"})
    eventually(lambda: layout() == (True, True, False), "containerd runs crun")


@pytest.mark.parametrize("api", APIS)
def test_no_hook_goes_through_the_shell_of_bottlerocket(node, api):
    K3S.up(node)
    put(node.root, {"usr/bin/brush": ""})
    (node.root / "bin/sh").unlink()
    (node.root / "bin/sh").symlink_to("../usr/bin/brush")
    hooks = edits_of(node, start(node, api, "auto").admit("pod", "gpu-0"))["hooks"]
    assert {hook["path"] for hook in hooks} == {"/usr/bin/nvidia-ctk"}


def test_only_its_own_setting_gives_claims_the_layout_of_nvidia(node):
    K3S.up(node)
    found = []
    for api, strategy, *args in [("device-plugin", "cdi-cri"), ("dra", "auto", EXACT), ("dra", "cdi-cri")]:
        ndp = start(node, api, strategy, *args)
        edits = edits_of(node, ndp.admit("pod", "gpu-0"))
        found.append((ndp.way()["strategy"], edits | {"env": sorted(edits["env"])}))
        ndp.end("pod")
        ndp.plugin.stop()
    nvidias, exact, by_old_value = found
    assert exact == nvidias
    assert by_old_value[0] == CDI and "/usr/lib64/libcuda.so" in links(by_old_value[1])


def test_the_layout_of_nvidia_needs_the_hook_program(node):
    KINDS["kubeadm without the toolkit"].up(node)
    ndp = Instance(node, "dra", EXACT)
    (lack,) = eventually(lambda: ndp.plugin.conditions(reason="HookMissing"), "it names the lack")
    assert "remove nvidia-layout-for-claims" in lack["nextStep"]


@pytest.mark.parametrize("name", ["kubeadm with the toolkit", "kubeadm without the toolkit"])
def test_a_mount_table_with_100000_entries_changes_nothing(node, name):
    KINDS[name].up(node)
    table = node.root / "proc/self/mountinfo"
    leaked = "".join(f"{number} 1 8:1 /leaked /var/lib/leaked/{number} rw,relatime shared:1 - ext4 /dev/sda1 rw\n"
                     for number in range(10, 100_010))
    table.write_text(leaked + table.read_text())
    ndp = Instance(node, APIS[0], "--device-list-strategy=auto").serve(4)
    assert ndp.way()["strategy"] == KINDS[name].strategy
    # Only the table tells ndp that it runs in a container, whose paths the node does not have.
    assert not [path for path in sources(ndp.admit("pod", "gpu-0")) if path.startswith(str(node.dir))]
