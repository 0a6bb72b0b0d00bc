"""MIG strategies, and GPUs that are partitioned while the plugin runs and pods hold instances."""

import pytest

from support.sim.node import GPU, eventually, signal

SMALL = "nvidia.com/mig-1g.10gb"
HALF = "nvidia.com/mig-3g.40gb"
PAIR = "nvidia.com/mig-1c.2g.20gb"


def uuids(node, gpu):
    return {device["uuid"] for device in node.gpus()[gpu]["mig"]}


def lists(node, resource):
    """Each list as ({healthy ids}, {unhealthy ids})."""
    return [tuple({device["id"] for device in entry["devices"] if device["health"] == health}
                  for health in ("Healthy", "Unhealthy")) for entry in node.lists(resource)]


def test_mixed_gives_each_profile_its_own_resource(node):
    """Full GPUs, an empty MIG GPU, slots with gaps, instances that share one, media extensions."""
    node.up("dgx-h100", "--gpus", "6")
    node.partition(0, "1g.10gb*2,-,3g.40gb,-")
    node.partition(1, "1c.2g.20gb*2,2g.20gb")
    node.partition(2, "1g.10gb+me,1g.20gb*2")
    node.partition(3, "")
    # Without the privilege to read its profile, 1g.10gb+me would be offered as 1g.10gb.
    node.partition(4, "1g.10gb+me,1g.10gb")
    node.sim("mig --gpu 4 --permission off")
    node.sim("mig --gpu 5 --pending on")  # at the next reset
    node.sim("gpu --order 5,4,3,2,1,0")  # device nodes go by the minor number, names by the index
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", "--pass-device-specs", "--device-id-strategy=index")
    for resource, count in {GPU: 1, SMALL: 2, HALF: 1, PAIR: 2, "nvidia.com/mig-2g.20gb": 1,
                            "nvidia.com/mig-1g.10gb.me": 1, "nvidia.com/mig-1g.20gb": 2}.items():
        node.wait_for(resource, capacity=count, allocatable=count)
    assert len(node.resources()) == 7
    gpu = plugin.status()["gpus"][0]
    assert (gpu["mig"], gpu["migPending"]) == ("disabled", "enabled")
    assert plugin.conditions(reason="NotOffered", gpu=node.uuid(3))
    assert len(plugin.conditions("privileged", reason="NotOffered", gpu=node.uuid(4))) == 2

    first, second = node.gpus()[0]["mig"][:2]
    answer = node.do("raw-allocate", resource=SMALL, devices=[second["uuid"], first["uuid"]])["response"]
    assert answer["envs"]["NVIDIA_VISIBLE_DEVICES"] == "5:0,5:1"
    minors = (node.dir / "root/proc/driver/nvidia-caps/mig-minors").read_text().splitlines()
    instances = [f"gpu0/gi{mig['gi']}{inner}/access" for mig in (first, second) for inner in ("", f"/ci{mig['ci']}")]
    wanted = {f"/dev/nvidia-caps/nvidia-cap{line.split()[1]}" for line in minors if line.split()[0] in instances}
    paths = {device["containerPath"] for device in answer["devices"]}
    assert len(wanted) == 4 and wanted | {"/dev/nvidia0"} <= paths and "/dev/nvidia5" not in paths


@pytest.mark.long
def test_single_offers_nothing_while_the_layouts_differ(node):
    node.up("dgx-h100", "--gpus", "2")
    node.partition(0, "1g.10gb*7")
    node.partition(1, "3g.40gb*2")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=single", "--rescan-interval=100ms")
    eventually(lambda: plugin.conditions("1g.10gb", "3g.40gb", blocks=True), "it says which layouts there are")
    eventually(lambda: plugin.get("/readyz")[0] == 200, "ready")

    def offered():
        ids = uuids(node, 0) | uuids(node, 1)
        node.wait_for(GPU, allocatable=len(ids))
        return ids

    node.sim("mig --gpu 1 --profiles 1g.10gb*7")
    small = offered()
    node.sim("mig --gpu 0 --profiles 3g.40gb*2")
    node.wait_for(GPU, allocatable=0)
    node.sim("mig --gpu 1 --profiles 3g.40gb*2")
    large = offered()
    assert all(healthy in (set(), small, large) for healthy, _ in lists(node, GPU))


@pytest.mark.long
def test_held_instances_stay_and_everything_else_is_undisturbed(node):
    node.up("dgx-h100", "--gpus", "3")
    node.partition(0, "1g.10gb*7")
    node.partition(1, "1g.10gb*7")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", "--rescan-interval=100ms")
    node.wait_for(SMALL, capacity=14, allocatable=14)
    node.wait_for(GPU, capacity=1, allocatable=1)
    before = uuids(node, 0) | uuids(node, 1)
    node.allocate(14, SMALL, pod="slices")
    node.allocate(1, GPU, pod="whole")
    node.sim("mig --gpu 1 --profiles 1g.10gb*3,1c.2g.20gb*2")
    node.wait_for(PAIR, capacity=2, allocatable=2)
    node.wait_for(SMALL, capacity=14, allocatable=10)
    # Three slices of GPU 1 are the same before and after.
    after = before & (uuids(node, 0) | uuids(node, 1))
    assert len(after) == 10
    assert lists(node, SMALL) == [(before, set()), (after, before - after)]
    assert plugin.device(min(before - after), SMALL)["reason"] == "HeldByPod"
    answer = node.allocate(1, PAIR, pod="pair")
    assert answer["response"]["envs"]["NVIDIA_VISIBLE_DEVICES"] in uuids(node, 1)
    # When the pod has ended, the old ids leave in one more list. The kubelet must have had them as Unhealthy for 10 s.
    node.do("release", pod="slices")
    eventually(lambda: node.resources()[SMALL]["capacity"] == 10, "the old ids leave")
    assert lists(node, SMALL)[2:] == [(after, set())]
    assert len(lists(node, GPU)) == 1 and len(lists(node, PAIR)) == 1
    assert len(node.events("register", resource=SMALL)) == 1


@pytest.mark.long
def test_a_resource_is_retired_with_its_last_instance_and_may_come_back(node):
    """A partition is noticed at once, by SIGHUP or by a device node."""
    node.up("dgx-h100", "--gpus", "1")
    node.partition(0, "1g.10gb*7")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed", "--rescan-interval=1h")
    node.wait_for(SMALL, capacity=7, allocatable=7)
    node.sim("mig --gpu 0 --profiles 3g.40gb*2")
    plugin.signal(signal.SIGHUP)
    node.wait_for(HALF, capacity=2, allocatable=2)
    node.wait_for(SMALL, capacity=7, allocatable=0)
    eventually(lambda: [resource["name"] for resource in plugin.status()["resources"]] == [HALF], "its server has ended")
    eventually(lambda: lists(node, SMALL)[-1] == (set(), set()), "its last list is empty")
    node.sim("mig --gpu 0 --profiles 1g.10gb*7")
    caps = node.dir / "root/dev/nvidia-caps"
    caps.mkdir(exist_ok=True)
    (caps / "nvidia-cap999").touch()
    node.wait_for(SMALL, capacity=7, allocatable=7)
    node.allocate(2, SMALL)


def test_slices_wait_for_the_pod_that_holds_the_whole_gpu(node):
    """As after maintenance: the plugin was stopped for it, and the pod's claim outlives that."""
    node.up("dgx-h100", "--gpus", "2")
    node.start_kubelet()
    plugin = node.start_plugin("--mig-strategy=mixed")
    node.wait_for(GPU, capacity=2, allocatable=2)
    whole = set(node.allocate(2, pod="whole")["devices"])
    plugin.stop()
    node.partition(0, "3g.40gb*2")
    plugin = node.start_plugin("--mig-strategy=mixed")
    node.wait_for(HALF, capacity=2, allocatable=0)
    node.wait_for(GPU, capacity=2, allocatable=1)
    assert {device["id"] for device in node.resources()[GPU]["devices"]} == whole
    assert plugin.device("MIG-", HALF)["reason"] == "HeldByPod"
    node.do("release", pod="whole")
    node.wait_for(HALF, allocatable=2)


@pytest.mark.parametrize(("machine", "layouts"), [
    ("dgx-h200", ["1g.18gb,1g.35gb,2g.35gb", "1g.18gb+me,3g.71gb", "4g.71gb", "7g.141gb"]),
    ("rtx-pro-6000", ["1g.24gb,1g.24gb+gfx,2g.48gb", "1g.24gb+me,1g.24gb-me,2g.48gb-me", "1g.24gb+me.all,2g.48gb+gfx",
                      "4g.96gb+gfx"]),
])
def test_profiles_have_the_names_that_users_know(node, machine, layouts):
    node.up(machine)
    for gpu, layout in enumerate(layouts):
        node.partition(gpu, layout)
    node.start_kubelet()
    node.start_plugin("--mig-strategy=mixed")
    for profile in {name for layout in layouts for name in layout.split(",")}:
        resource = f"nvidia.com/mig-{profile.replace('+', '.')}"
        eventually(lambda: node.resources()[resource]["allocatable"] == 1, f"{resource} is offered")
