"""Each outcome of `auto`, with real containers that do not run as root, and NVIDIA's real runtime and hooks.

The plugin reads the files of an imitated node. containerd and NVIDIA's runtime are then set up as those files say.
"""

import contextlib
import dataclasses
import pathlib
import shutil
import subprocess

import pytest
import yaml

from support.containers import image
from support.containers.mounts import add_to, bind
from support.containers.node import PROGRAMS, main_container
from support.containers.user_pods import (
    CUDA,
    OLD_CUDA,
    PLAIN,
    check_pod,
    libcuda_of,
    load_images,
    make_libcuda,
    start_pod,
)
from support.manual import blocks
from support.sim.node import GPU, Node, eventually, signal
from support.sim.node_kinds import CDI, CONFIG, CONTAINERD, KINDS, NEW, TOOLKIT, TOOLKIT_CONFIG, containerd

# Some machines have one GPU.
SHARES = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 4}]}}}
TORCH = "ndp.test/torch:latest"
HOOK = PROGRAMS / "nvidia-cdi-hook"


@pytest.fixture(scope="module", autouse=True)
def images(machine):
    load_images(machine)


@pytest.fixture
def undo(node):
    with contextlib.ExitStack() as stack:
        yield stack
        node.clean()


def forget_gpus(node):
    """Otherwise the plugin would miss the GPUs of the last machine."""
    for pattern in ".ndp-gpus*", ".ndp-health*":
        for file in node.kubelet_dir.glob(pattern):
            file.unlink()


def imitate(undo, node, kind):
    """Returns the node's /, and the options that make its paths real."""
    if kind.profile == "pcie-t4":  # NVIDIA's runtime knows only the machine of this session
        root = node.root
        before = set(root.rglob("*"))
        undo.callback(lambda: [each.rmdir() if each.is_dir() and not each.is_symlink() else each.unlink()
                               for each in sorted(set(root.rglob("*")) - before, reverse=True)])
        kind.install(root)
    else:
        other = Node(node.dir / "kind")
        undo.callback(shutil.rmtree, other.dir)
        kind.up(other)
        forget_gpus(node)
        undo.callback(forget_gpus, node)
        root = other.root
        for stub in root.rglob("libcuda.so.1.1"):  # that of Jetson and WSL cannot be loaded
            make_libcuda(stub)
    (node.dir / "cdi").mkdir(exist_ok=True)
    bind(undo, node.dir / "cdi", root / "run/cdi")
    options = [f"--host-root={root}", f"--driver-root-ctr-path={root}"]
    if kind.driver_root == "/":
        itself = root / root.relative_to("/")
        itself.parent.mkdir(parents=True)
        itself.symlink_to("/")
        options.append(f"--driver-root={root}")
    elif kind.driver_root.startswith("/run/"):
        bind(undo, root / kind.driver_root[1:], kind.driver_root)
    else:
        add_to(undo, node, pathlib.Path(kind.driver_root).parent, [root / kind.driver_root[1:]])
        add_to(undo, node, pathlib.Path("/dev"), [*root.glob("dev/nvidia*"), root / "dev/dri"])
    if kind.hook[1:] in kind.files:
        (root / HOOK.relative_to("/")).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(HOOK, root / HOOK.relative_to("/"))
    if kind.nvidia_is_default:
        use_nvidias_runtime(undo, node, kind, root)
    return root, options


def use_nvidias_runtime(undo, node, kind, root):
    """For all pods, because a kubelet without an API server knows no runtime classes."""
    undo.enter_context(node.toolkit())
    settings = node.dir / "nvidia.toml"
    text = kind.files[TOOLKIT_CONFIG] + "[" + settings.read_text().split("[", 1)[1]
    if kind.profile == "jetson":
        text = text.replace(f'"{node.root}"', f'"{root}"').replace('mode = "auto"', 'mode = "csv"')
        text += ("[nvidia-container-runtime.modes.csv]\n"
                 f'mount-spec-path = "{root}/etc/nvidia-container-runtime/host-files-for-container.d"\n')
    settings.write_text(text)


@pytest.mark.parametrize("name", [
    "kubeadm without the toolkit", "kubeadm with the toolkit", "kubeadm with a hardened toolkit",
    "kubeadm with a hardened toolkit and containerd 1.7", "k3s with the toolkit",
    "OpenShift with the GPU Operator's driver and toolkit", "GKE with Ubuntu", "Jetson with k3s", "WSL with k3s"])
def test_each_image_loads_the_driver_of_the_node_or_ndp_names_the_cure(node, undo, name):
    kind = KINDS[name]
    root, options = imitate(undo, node, kind)
    plugin = node.plugin("--device-list-strategy=auto", roots=options, config=SHARES)
    assert plugin.status()["deviceList"]["strategy"] == kind.strategy and plugin.conditions() == []
    pods = [start_pod(node, each) for each in [PLAIN, CUDA, OLD_CUDA]]
    if kind.strategy == "driver-mounts":
        (cure,) = [yaml.safe_load(it) for it in blocks("docs/troubleshooting.md") if it.startswith("env:")]
        pods.append(start_pod(node, OLD_CUDA, **cure))
        assert libcuda_of(node, pods.pop(2), root) == "the image's"
        doctor = " ".join(node.ndp("doctor", f"--host-root={root}").split())
        assert "CUDA error 803" in doctor and "/usr/local/nvidia/lib64 first in LD_LIBRARY_PATH" in doctor
    for pod in pods:
        check_pod(node, pod, root)


@pytest.mark.parametrize("strategy", ["driver-mounts", CDI])
def test_pods_on_gke_load_nccl_plugins_with_and_without_a_volume_of_their_own(node, undo, strategy):
    def with_volume(below):
        mounts = [{"name": "gke", "mountPath": f"/usr/local/nvidia{below}"}]
        main = main_container({GPU: 1}, image=CUDA, volumeMounts=mounts, securityContext={"runAsUser": 1000})
        return node.pod("own", containers=[main],
                        volumes=[{"name": "gke", "hostPath": {"path": kind.driver_root + below}}])

    kind = dataclasses.replace(KINDS["GKE with Ubuntu"], files=NEW | TOOLKIT)
    root, options = imitate(undo, node, kind)
    plugin = node.plugin(f"--device-list-strategy={strategy}", "--rescan-interval=1s", roots=options, config=SHARES)
    pods = [start_pod(node, CUDA), with_volume(""), with_volume("/lib64")]
    for pod in pods:
        check_pod(node, pod, root)
    make_libcuda(root / kind.driver_root[1:] / "lib64/libnccl-net.so")
    path = "/usr/local/nvidia/lib64/libnccl-net.so"
    eventually(lambda: "libnccl-net.so" in node.run_in(pods[0], "/bin/busybox", "ls", "/usr/local/nvidia/lib64/"),
               "the new file is linked", pause=0.1)
    assert [node.run_in(pod, "/bin/load", "libnccl-net.so").strip() for pod in pods] == [path] * len(pods)
    for pod in pods[1:]:
        assert pathlib.Path(f"{pod.view().root}{path}").samefile(f"{kind.driver_root}/lib64/libnccl-net.so")
    assert plugin.conditions() == []


@pytest.mark.parametrize("strategy", ["driver-mounts", CDI])
def test_with_no_gke_files_a_pod_loads_the_nccl_of_its_image(node, undo, strategy):
    def nccl_of(pod):
        return node.run_in(pod.running(), "/bin/load", "libnccl.so.2").strip()

    kind = dataclasses.replace(KINDS["GKE with Ubuntu"], files=NEW | TOOLKIT)
    root, options = imitate(undo, node, kind)
    library = root / kind.driver_root[1:] / "lib64/libnccl.so.2"
    make_libcuda(library)
    node.load_image(image.make(node.dir / "images", TORCH, {"torch/libnccl.so.2": library.read_bytes()},
                               ("LD_LIBRARY_PATH=/usr/local/nvidia/lib64:/torch",)))
    plugin = node.plugin(f"--device-list-strategy={strategy}", roots=options, config=SHARES)
    old = start_pod(node, TORCH).running()
    plugin.stop()
    node.plugin(f"--device-list-strategy={strategy}", "--cdi-feature-flags=no-gke-files", roots=options, config=SHARES)
    new = start_pod(node, TORCH)
    check_pod(node, new, root)
    assert [nccl_of(old), nccl_of(new)] == ["/usr/local/nvidia/lib64/libnccl.so.2", "/torch/libnccl.so.2"]


def test_envvar_fails_with_a_hardened_toolkit_and_the_setting_that_ndp_names_cures_it(node, undo):
    root, options = imitate(undo, node, KINDS["kubeadm with a hardened toolkit"])
    plugin = node.plugin("--device-list-strategy=envvar", roots=options)
    (lack,) = plugin.conditions(reason="RuntimeNotSetUp")
    assert libcuda_of(node, start_pod(node, PLAIN), root) == "none"
    assert "accept-nvidia-visible-devices-envvar-when-unprivileged = true" in lack["nextStep"]
    for file in node.dir / "nvidia.toml", root / TOOLKIT_CONFIG:
        file.write_text(file.read_text().replace("unprivileged = false", "unprivileged = true"))
    plugin.signal(signal.SIGHUP)
    check_pod(node, start_pod(node, PLAIN), root)
    eventually(lambda: plugin.get("/readyz")[0] == 200, "it is ready")


def test_a_jetson_without_cdi_needs_nvidias_runtime_and_works_with_it(node, undo):
    kind = KINDS["Jetson with k3s and containerd 1.7"]
    root, options = imitate(undo, node, kind)
    plugin = node.plugin("--device-list-strategy=auto", roots=options, config=SHARES)
    (lack,) = plugin.conditions(reason="RuntimeNotSetUp")
    assert kind.setting in lack["nextStep"] and "deviceIDStrategy=index" in lack["nextStep"]
    assert plugin.get("/readyz")[0] == 503
    assert libcuda_of(node, start_pod(node, PLAIN), root) == "none"
    node.clean()

    dataclasses.replace(kind, has_class=True).install(root)
    use_nvidias_runtime(undo, node, kind, root)
    for args in ["--device-list-strategy=auto"], ["--device-list-strategy=envvar", "--device-id-strategy=index"]:
        plugin = node.plugin(*args, roots=options, config=SHARES)
        assert plugin.status()["deviceList"]["strategy"] == "envvar" and plugin.conditions() == []
        assert plugin.get("/readyz")[0] == 200
        for pod in [start_pod(node, each) for each in [PLAIN, CUDA, OLD_CUDA]]:
            check_pod(node, pod, root)
        node.clean()


def test_a_jetson_with_a_hardened_toolkit_and_without_cdi_gets_volume_mounts(node, undo):
    kind = dataclasses.replace(KINDS["kubeadm with a hardened toolkit and containerd 1.7"], profile="jetson")
    root, options = imitate(undo, node, kind)
    plugin = node.plugin("--device-list-strategy=auto", roots=options, config=SHARES)
    assert plugin.status()["deviceList"]["strategy"] == "volume-mounts" and plugin.conditions() == []
    for pod in [start_pod(node, each) for each in [PLAIN, CUDA, OLD_CUDA]]:
        check_pod(node, pod, root)


def test_the_real_containerd_is_asked(node, undo):
    kind = KINDS["kubeadm without the toolkit"]
    unused = {CONFIG: containerd(2, more="enable_cdi = false\ncdi_spec_dirs = ['/unused']")}
    root, options = imitate(undo, node, dataclasses.replace(kind, files=kind.files | TOOLKIT | unused))
    subprocess.run(["mount", "--bind", f"/{CONTAINERD}", root / CONTAINERD], check=True)
    undo.callback(subprocess.run, ["umount", "--lazy", root / CONTAINERD], check=True)
    plugin = node.plugin("--device-list-strategy=auto", roots=options)
    assert plugin.status()["deviceList"]["strategy"] == CDI and plugin.conditions() == []
    check_pod(node, start_pod(node, OLD_CUDA), root)


@pytest.mark.parametrize("strategy",
                         ["driver-mounts", "cdi-annotations,cdi-cri", "auto --cdi-disable-hooks=create-symlinks"],
                         ids=["auto of 0.4", "auto of 0.5", "auto of 0.6"])
def test_a_pod_from_before_an_upgrade_restarts(node, undo, strategy):
    root, options = imitate(undo, node, KINDS["k3s with the toolkit"])
    old = node.plugin(*f"--device-list-strategy={strategy}".split(), roots=options)
    pod = start_pod(node, CUDA).running()
    old.stop()
    plugin = node.plugin("--device-list-strategy=auto", roots=options)
    node.kill(pod)
    pod.restarted(1)
    check_pod(node, pod, root)
    assert plugin.status()["deviceList"]["strategy"] == CDI and plugin.conditions() == []


def test_nvidias_runtime_adds_no_gpus_even_if_the_pod_asks_it_for_all(node, undo):
    kind = KINDS["kubeadm with the toolkit"]
    accepts_both = {TOOLKIT_CONFIG: "accept-nvidia-visible-devices-as-volume-mounts = true\n"}
    root, options = imitate(undo, node, dataclasses.replace(kind, files=kind.files | accepts_both))
    node.plugin("--device-list-strategy=cdi-mounts", roots=options)
    check_pod(node, start_pod(node, CUDA, [{"name": "NVIDIA_VISIBLE_DEVICES", "value": "all"}]), root)


def test_the_operators_runtime_starts_pods_with_auto(node, undo):
    kind = KINDS["kubeadm with the toolkit"]
    root, options = imitate(undo, node, kind)
    settings = (node.dir / "nvidia.toml").read_text().replace('mode = "auto"', 'mode = "cdi"')
    settings += '[nvidia-container-runtime.modes.cdi]\ndefault-kind = "management.nvidia.com/gpu"\n'
    for file in node.dir / "nvidia.toml", root / TOOLKIT_CONFIG:
        file.write_text(settings)
    assert node.plugin("--device-list-strategy=auto", roots=options).status()["deviceList"]["strategy"] == CDI
    check_pod(node, start_pod(node, CUDA), root)
