"""`gpu-feature-discovery`: the labels of a node in a file or a NodeFeature object."""

import contextlib
import pathlib
import re
import signal
import subprocess

import pytest

from support.api.server import NFD, FakeApi
from support.sim.node import BIN, LIMIT_S, eventually

# The labels that NVIDIA's program v0.20.0 writes on the same simulated machines. gpu.mode, and the
# memory and clique of the H100, were edited to follow corrections of the simulator.
GOLDEN = pathlib.Path(__file__).parents[1] / "golden/labels"


def share(kind, **more):
    return {"sharing": {kind: {"resources": [{"name": "nvidia.com/gpu", "replicas": 4}], **more}}}


# profile, MIG strategy, MIG layouts by GPU, configuration
CASES = {
    "h100": ("dgx-h100", "none", {}, {}),
    "h100-mig-none": ("dgx-h100", "none", dict.fromkeys(range(8), "1g.10gb*7"), share("timeSlicing")),
    "h100-mig-single": ("dgx-h100", "single", dict.fromkeys(range(8), "1g.10gb*7"), {}),
    "h100-mig-unequal": ("dgx-h100", "single", {3: "1g.10gb*7"}, {}),
    "h100-mig-mixed": ("dgx-h100", "mixed", {0: "1g.10gb+me,1g.10gb*2,3g.40gb", 5: "1c.2g.20gb*2,1g.10gb", 6: ""}, {}),
    "a30-mig-shared": ("a30", "single", dict.fromkeys(range(4), "2g.12gb*2"), share("timeSlicing")),
    "t4-time-slicing": ("pcie-t4", "none", {}, share("timeSlicing")),
    "t4-renamed": ("pcie-t4", "mixed", {}, share("timeSlicing", renameByDefault=True)),
    "t4-mps": ("pcie-t4", "single", {}, share("mps")),
    "v100": ("dgx1-v100", "single", {}, {}),
    "rtx-pro-6000": ("rtx-pro-6000", "none", {}, {}),
    "gb200": ("gb200", "none", {}, {}),
    "two-models": ("mixed", "none", {}, {}),
}


def command(node, *args):
    return [str(BIN / "gpu-feature-discovery"), "--use-node-feature-api=false", f"--driver-root-ctr-path={node.root}",
            f"--host-root={node.root}", f"--machine-type-file={node.root}/sys/class/dmi/id/product_name", *args]


def prepare(node, case):
    """Makes the machine; returns the options that NVIDIA's program has too."""
    profile, strategy, layouts, config = CASES[case]
    node.up(profile)
    for gpu, layout in layouts.items():
        node.partition(gpu, layout)
    return [f"--mig-strategy={strategy}", f"--config-file={node.write_config(config)}"]


def labels(text):
    return dict(line.removeprefix("nvidia.com/").split("=", 1) for line in text.splitlines())


def nvidias(found):
    return {name: value for name, value in found.items() if not name.startswith(("gpu-", "mig-disabled."))}


def allowed_names():
    """What the chart's admission policy lets the agent set."""
    text = (pathlib.Path(__file__).parents[2] / "deploy/chart/templates/_agent.tpl").read_text()
    return "|".join(re.findall(r'"([^"]*\[[.]\][^"]*)"', text.split('define "ndp.ownLabels"')[1].split("| join")[0]))


@pytest.mark.parametrize("case", CASES)
def test_has_the_values_of_nvidias_program(node, case):
    options = prepare(node, case)
    done = subprocess.run(command(node, "--oneshot", "--no-timestamp", "--output-file=", *options),
                          capture_output=True, text=True, timeout=LIMIT_S, check=False)
    assert done.returncode == 0, done.stderr
    found = labels(done.stdout)
    expected = labels((GOLDEN / f"{case}.txt").read_text())
    if case == "two-models":  # NVIDIA's program describes one of them
        expected |= {"gpu.product": "mixed", "gpu.family": "mixed", "gpu.count": "4", "gpu.memory": "15360",
                     "gpu.compute.major": "7", "gpu.compute.minor": "5"}
    assert nvidias(found) == expected
    assert int(found["mig-disabled.count"]) == len(node.gpus()) - len(CASES[case][2])
    assert [name for name in found if not re.fullmatch(allowed_names(), name)] == []
    if case == "two-models":
        models = {name: value for name, value in found.items() if name.startswith("gpu-")}
        assert models["gpu-A100-PCIE-40GB.count"] == models["gpu-Tesla-T4.count"] == "2"
        assert models["gpu-Tesla-T4.memory"] == "15360" and len(models) == 16


def test_reads_the_pci_devices(node):
    node.up("pcie-t4")
    done = subprocess.run(command(node, "--oneshot", "-o", "/dev/stdout"), capture_output=True, text=True, timeout=LIMIT_S,
                          check=True)
    assert labels(done.stdout)["gpu.mode"] == "compute" and int(labels(done.stdout)["gfd.timestamp"]) > 1.7e9


def add_vfio_devices(root):
    """Two GPUs for virtual machines, one for the host, and an audio device."""
    ranges = [(0xF0000000, 16 << 20, 0x40200), (1 << 40, 64 << 30, 0x14220C), (2 << 40, 32 << 20, 0x14220C)]
    for bus, (pci_class, driver) in enumerate([("0x030200", "vfio-pci"), ("0x030200", "vfio-pci"),
                                               ("0x030200", "nvidia"), ("0x040300", "vfio-pci")]):
        device = root / f"sys/bus/pci/devices/0000:0{bus}:00.0"
        (device / driver).mkdir(parents=True)
        (device / "driver").symlink_to(driver)
        files = {"vendor": "0x10de", "device": "0x20b0", "class": pci_class, "numa_node": "0", "config": "\0" * 255,
                 "resource": "\n".join(f"{at:#018x} {at + size - 1:#018x} {flags:#018x}" for at, size, flags in ranges)}
        for name, text in files.items():
            (device / name).write_text(text + "\n")
    (root / "usr/share/misc").mkdir(parents=True)
    (root / "usr/share/misc/pci.ids").write_text(
        "1002  AMD\n\t20b0  Another\n10de  NVIDIA\n# A comment\n\t20b0  GA100 [A100 SXM4 40GB]\n")


def test_gpus_for_virtual_machines_have_the_values_of_nvidias_program(node):
    add_vfio_devices(node.root)
    done = subprocess.run(command(node, "--oneshot", "--no-timestamp", "--output-file=", "--device-discovery-strategy=vfio"),
                          capture_output=True, text=True, timeout=LIMIT_S, check=True)
    valid = {name: value for name, value in labels((GOLDEN / "vfio.txt").read_text()).items() if value != "-1"}
    assert nvidias(labels(done.stdout)) == valid


@contextlib.contextmanager
def running(node, *args):
    """The program, which looks again every 100 ms, and its file."""
    output = node.dir / "features"
    with (node.dir / "labels.log").open("ab") as log:
        process = subprocess.Popen(command(node, "--sleep-interval=100ms", f"--output-file={output}", *args), stderr=log)
    try:
        yield process, output
    finally:
        process.kill()
        process.wait()


def test_follows_the_node_until_it_is_stopped(node):
    node.up("dgx-h100")
    config = node.write_config({})
    with running(node, f"--config-file={config}") as (process, output):
        def until(name, value):
            eventually(lambda: labels(output.read_text())[name] == value, f"{name} is {value}")

        until("gpu.count", "8")
        node.sim("gpu --gpu 7 --remove")
        until("gpu.count", "7")
        node.write_config(share("timeSlicing"))
        process.send_signal(signal.SIGHUP)
        until("gpu.replicas", "4")

        # Neither an invalid configuration nor a driver that is being replaced changes the labels.
        log = node.dir / "labels.log"
        before = output.read_text()
        node.write_config("sharing: 7")
        process.send_signal(signal.SIGHUP)
        eventually(lambda: "invalid configuration" in log.read_text(), "the configuration is refused")
        node.sim("driver gone")
        eventually(lambda: "labels stay" in log.read_text(), "the driver is missed")
        assert output.read_text() == before
        process.terminate()
        assert process.wait(LIMIT_S) == 0 and not output.exists()


def test_a_driver_that_hangs_does_not_keep_it_from_ending(node):
    node.up("pcie-t4")
    node.sim("function --function nvmlDeviceGetCount_v2 --hang")
    with running(node) as (process, output):
        eventually(lambda: node.calls().get("nvmlDeviceGetCount_v2"), "the driver is asked", pause=0.1)
        process.terminate()
        assert process.wait(LIMIT_S) == 0 and not output.exists()


@pytest.mark.parametrize(("args", "status", "says"), [
    ([], 1, "NVML"),
    (["--fail-on-init-error=false"], 0, "no GPU labels yet"),
    (["--use-node-feature-api"], 2, "--node-name"),
    (["--use-node-feature-api", "--node-name=n1"], 2, "--namespace"),
    (["--device-discovery-strategy=vfio"], 0, "")])
def test_without_a_driver_or_a_required_option(node, args, status, says):
    node.up("none")
    done = subprocess.run(command(node, "--oneshot", "--no-timestamp", "--output-file=", *args), capture_output=True,
                          text=True, timeout=LIMIT_S, check=False)
    assert done.returncode == status and says in done.stderr, done
    assert done.stdout == ("nvidia.com/vgpu.present=false\n" if status == 0 else "")


FEATURE = f"{NFD}/gpu/nodefeatures/nvidia-features-for-n1"


def test_publishes_a_node_feature_object(node):
    node.up("dgx-h100")
    api = FakeApi(node.dir)
    api.put("/api/v1/nodes/n1")
    options = ["--use-node-feature-api=true", f"--kubeconfig={api.kubeconfig}", "--node-name=n1", "--namespace=gpu"]

    def count():
        return api.objects[FEATURE]["spec"]["labels"]["nvidia.com/gpu.count"]

    def once():
        return subprocess.run(command(node, "--oneshot", *options), capture_output=True, text=True, timeout=LIMIT_S,
                              check=False)

    def requests_during_a_scan():
        before, scans = len(api.requests), node.calls()["nvmlDeviceGetCount_v2"]
        eventually(lambda: node.calls()["nvmlDeviceGetCount_v2"] > scans + 1, "it looks again", pause=0.1)
        return len(api.requests) - before

    assert once().returncode == 0 and count() == "8"
    api.refuse = {"/nodefeatures": 403}
    failed = once()
    assert failed.returncode == 1 and "403" in failed.stderr
    api.refuse = {}
    with running(node, *options) as (process, output):
        node.sim("gpu --gpu 7 --remove")
        eventually(lambda: count() == "7", "the labels follow")
        eventually(lambda: "GET /api/v1/nodes?watch" in api.requests, "it watches")
        # A scan that meets the removal sees only a part of it, so the next one may publish once more.
        assert 0 in (requests_during_a_scan() for _ in range(3))
        process.terminate()
        assert process.wait(LIMIT_S) == 0 and not output.exists()
    assert count() == "7"
    api.stop()
