"""`kubectl ndp migrate` from NVIDIA's DRA driver. tests/cluster/release_takeover.py runs the steps that it prints."""

import json
import re

import pytest
import yaml

from support.api.fleet import Fleet
from support.api.migration import FLUX, NEW_OPERATOR, Plan, check_length, pod_of, put, put_operator, report
from support.api.nvidia_shapes import DEPLOY, DRA_DRIVER, NVIDIAS, dra_driver, plain_manifest, printed_commands
from support.sim.node import GPU

DRA = "/apis/resource.k8s.io/v1"
DRIVER = "gpu.nvidia.com"
ADMIN = "admin.gpu.nvidia.com"
OF_HELM = {"meta.helm.sh/release-name": "nvidia", "meta.helm.sh/release-namespace": "gpu"}


def add_node(fleet, name, kubelet="v1.37.2", driver=DRIVER, labels=None, **status):
    fleet.api.put(f"/api/v1/nodes/{name}", labels=labels or {},
                  status={"nodeInfo": {"kubeletVersion": kubelet}, **status})
    fleet.api.put(f"{DRA}/resourceslices/00000-{driver}-{name}-x7k2p", spec={"driver": driver, "nodeName": name})


@pytest.fixture
def fleet(tmp_path):
    fleet = Fleet(tmp_path, with_kubectl=False)
    add_node(fleet, "n1", labels=NEW_OPERATOR)
    add_node(fleet, "network", "v1.33.0", "net.example.com")
    yield fleet
    fleet.api.stop()
    assert all(request.startswith("GET ") for request in fleet.api.requests)


def put_driver(fleet, pods=1, metadata=None, **more):
    made = dra_driver(**more)
    made["metadata"] |= {"annotations": OF_HELM} if metadata is None else metadata
    put(fleet, made, pods=pods)
    return made


class Takeover:
    def __init__(self, fleet, *args, status=0):
        text = fleet.run("migrate", *args, status=status).split("\nsolve this first: ")[0]
        print(text)
        parts, _ = json.JSONDecoder().raw_decode(fleet.run("migrate", *args, "-o", "json", status=status))
        self.values, self.problems, self.notes = parts["values"], parts["problems"], "\n".join(parts["notes"])
        self.steps, self.way_back = parts["steps"], parts["wayBack"]
        assert yaml.safe_load(text) == self.values
        check_length(self.steps + self.way_back)
        assert printed_commands(text) == [step["command"] for step in self.steps + self.way_back if step["command"]]

    def problem(self, word):
        (found,) = [each for each in self.problems if word in each]
        return found


def test_the_chart_with_its_defaults(fleet):
    pod = pod_of(put_driver(fleet, NVIDIA_DRIVER_ROOT="/"))
    plan = Takeover(fleet)
    assert plan.values == {"api": "dra", "nvidiaDriverRoot": "/"} | {
        key: pod[key] for key in ["affinity", "tolerations", "priorityClassName"]}
    install, switch, _ = plan.steps
    assert install["command"].endswith(" --set dra.classes=false")
    check, _, off, classes, _ = switch["command"].split(" && ")
    assert check == "kubectl ndp -n gpu check nvidia-device-plugin --nodes 1 --before-takeover"
    assert "ComputeDomains remain" in switch["text"] and "dra.classes" not in classes
    assert off == ("helm -n gpu upgrade nvidia NVIDIAS_CHART --version 0.5.0 --reuse-values "
                   "--set resources.gpus.enabled=false")
    checkpoint, uninstall, on = plan.way_back
    assert f"/var/lib/kubelet/plugins/{DRIVER}/checkpoint.json" in checkpoint["text"]
    assert " uninstall " in uninstall["command"] and on["command"].endswith("resources.gpus.enabled=true")


def test_its_settings_are_carried_over_or_named(fleet):
    put_driver(fleet, pods=2, kubelet="/data/kubelet", NVIDIA_CDI_HOOK_PATH="/opt/hook", CONSUMABLE_SHARES="memory",
               FEATURE_GATES="ConsumableShares=true,DynamicMIG=true,MPSSupport=true,PassthroughSupport=false,")
    plan = Takeover(fleet, status=1)
    assert plan.values.items() >= {"kubeletDir": "/data/kubelet", "cdi": {"nvidiaHookPath": "/opt/hook"},
                                   "dra": {"memoryShares": True}, "failOnInitError": False}.items()
    assert plan.problems == [plan.problem("DynamicMIG")]
    assert "MPSSupport" in plan.notes and f"Keep /data/kubelet/plugins/{DRIVER}" in plan.notes
    put_driver(fleet, CONSUMABLE_SHARES="4", FEATURE_GATES="ConsumableShares=true,")
    assert Takeover(fleet, status=1).problem("consumableShares is 4")


def test_claims_that_ndp_cannot_take_over_are_named(fleet):
    def config(driver=DRIVER, kind="GpuConfig", **sharing):
        return [{"opaque": {"driver": driver, "parameters": {"kind": kind, "sharing": sharing}}}]

    def claim(name, configs=(), **result):
        fleet.api.put(f"{DRA}/namespaces/a/resourceclaims/{name}", status={"allocation": {"devices": {
            "results": [{"driver": DRIVER, "device": "gpu-0"} | result], "config": list(configs)}}})

    put_driver(fleet)
    claim("plain", config(strategy="TimeSlicing", timeSlicingConfig={"interval": "Default"}), adminAccess=False)
    claim("foreign", config("net.example.com", strategy="MPS"), driver="net.example.com", adminAccess=True)
    assert "dra" not in Takeover(fleet).values
    claim("mps", config(strategy="MPS"))
    claim("slow", config(strategy="TimeSlicing", timeSlicingConfig={"interval": "Slow"}))
    claim("monitor", adminAccess=True)
    claim("share", shareID="1")
    fleet.api.put(f"{DRA}/namespaces/a/resourceclaimtemplates/vm",
                  spec={"spec": {"devices": {"config": config(kind="VfioDeviceConfig")}}})
    fleet.api.put(f"{DRA}/deviceclasses/shared", spec={"config": config(strategy="MPS")})
    plan = Takeover(fleet, status=1)
    assert [each.rpartition(": ")[2] for each in plan.problems] == [
        "a/mps (MPS), a/slow (time slice Slow).", "a/vm (vfio), shared (MPS).", "a/monitor.", "a/share."]
    assert plan.values["dra"] == {"adminAccess": True}


def test_users_of_the_class_for_monitors_are_named(fleet):
    def spec(*classes):
        return {"devices": {"requests": [{"exactly": {"deviceClassName": each}} for each in classes]}}

    put_driver(fleet)
    fleet.api.put(f"{DRA}/deviceclasses/{ADMIN}", spec={})
    fleet.api.put(f"{DRA}/namespaces/a/resourceclaims/plain", spec=spec(DRIVER))
    fleet.api.put(f"{DRA}/namespaces/a/resourceclaimtemplates/plain", spec={"spec": spec(DRIVER)})
    assert not Takeover(fleet).problems
    fleet.api.put(f"{DRA}/namespaces/a/resourceclaims/own-class", spec=spec("ours"), status={"allocation": {
        "devices": {"results": [{"driver": DRIVER, "device": "gpu-admin", "adminAccess": True}]}}})
    fleet.api.put(f"{DRA}/namespaces/a/resourceclaims/pending", spec=spec(DRIVER, ADMIN))
    fleet.api.put(f"{DRA}/namespaces/a/resourceclaimtemplates/exporter", spec={"spec": spec(ADMIN)})
    assert Takeover(fleet, status=1).problem(ADMIN).endswith(": a/own-class, a/pending, a/exporter.")


@pytest.mark.parametrize("gates", ["", "FabricManagerPartitioning=true,"])
def test_fabric_partitions_are_found_in_the_slices(fleet, gates):
    def publish(driver, attribute):
        fleet.api.put(f"{DRA}/resourceslices/{driver}", spec={"driver": driver, "nodeName": "n1", "devices": [
            {"name": "gpu-0"}, {"name": "gpu-1", "attributes": {attribute: {"int": 4}}}]})

    put_driver(fleet)
    publish(DRIVER, "partitionable")
    publish("net.example.com", "partition2")
    assert not Takeover(fleet).problems
    put_driver(fleet, FEATURE_GATES=gates)
    publish(DRIVER, "partition2")
    assert Takeover(fleet, status=1).problem("FabricManagerPartitioning is on")


def test_features_that_a_newer_driver_turns_on_by_default_are_named(fleet):
    def features():
        return re.findall(r"^(\w+) is on\.", Takeover(fleet).notes, re.MULTILINE)

    put_driver(fleet, FEATURE_GATES="MPSSupport=false,")
    assert features() == []
    fleet.api.put(f"{DRA}/deviceclasses/{ADMIN}", spec={})
    assert features() == ["TimeSlicingSettings", "DeviceMetadata"]


def test_shares_of_the_memory_of_whole_gpus_need_not_end(fleet):
    def claim(name, device, **capacity):
        result = {"driver": DRIVER, "device": device, "shareID": "1", "consumedCapacity": capacity}
        fleet.api.put(f"{DRA}/namespaces/a/resourceclaims/{name}",
                      status={"allocation": {"devices": {"results": [result]}}})

    put_driver(fleet, CONSUMABLE_SHARES="memory", FEATURE_GATES="ConsumableShares=true,")
    claim("part", "gpu-0", memory="4Gi")
    notes = Takeover(fleet).notes
    assert "have terminated: a/part." in notes and "MIG device" in notes
    claim("mig", "gpu-1-mig-1g10gb-19-0", memory="4Gi")
    claim("counted", "gpu-0", memory="4Gi", shares="1")
    claim("unlimited", "gpu-0", memory="0")
    assert Takeover(fleet, status=1).problem("for shares").endswith(": a/mig, a/counted, a/unlimited.")


def test_nodes_that_cannot_follow_are_named(fleet):
    put_driver(fleet)
    add_node(fleet, "old", "v1.34.1-gke.1")
    add_node(fleet, "claims", "v1.35.0")
    add_node(fleet, "both", capacity={GPU: "8"}, allocatable={GPU: "8"})
    plan = Takeover(fleet, status=1)
    assert plan.problem("1.34.2").endswith(" old.") and plan.problem("device plugin").endswith(" both.")
    assert "This applies to claims." in plan.notes and plan.values["dra"] == {"oneGpuClass": False}


def test_beside_a_device_plugin_each_has_its_own_plan(fleet):
    put(fleet, plain_manifest())
    fleet.add_node("plugin")
    put_driver(fleet, gpus=False)
    assert "DRA" not in Plan(fleet).notes
    assert "no DaemonSet" in fleet.run("migrate", "--daemonset", DRA_DRIVER, status=1)
    put_driver(fleet)
    assert f"--daemonset gpu/{DRA_DRIVER}" in Plan(fleet).notes
    assert f"--daemonset gpu/{NVIDIAS}" in Takeover(fleet, "--daemonset", f"gpu/{DRA_DRIVER}").notes
    put(fleet, plain_manifest(), pods=0)
    assert Takeover(fleet).values["api"] == "dra"


def test_the_operator_can_stop_ndp_before_it_changes_the_driver(fleet):
    put_operator(fleet)
    put_driver(fleet)
    assert Takeover(fleet, "--daemonset", DRA_DRIVER).values["nodeSelector"] == {f"{DEPLOY}.client": "true"}
    add_node(fleet, "n2")
    plan = Takeover(fleet, "--daemonset", DRA_DRIVER)
    assert "nodeSelector" not in plan.values and "ndp release" in plan.notes


@pytest.mark.parametrize("metadata", [{}, {"ownerReferences": [{"kind": "GPUCluster", "name": "gpus"}]}])
def test_without_helm_no_command_changes_nvidias_driver(fleet, metadata):
    put_driver(fleet, metadata=metadata)
    plan = Takeover(fleet, status=1 if metadata else 0)
    assert [bool(step["command"]) for step in plan.steps] == [True, True, False, True, True]
    pointer = "docs/migrate.md#try-ndp-on-nodes-of-a-gpucluster"
    assert [pointer in each for each in plan.problems] == [True] * len(metadata)
    assert "NVIDIAS_CHART" not in json.dumps(plan.steps + plan.way_back)


def test_the_plugin_finds_the_device_root_itself(fleet):
    put_driver(fleet, NVIDIA_DRIVER_ROOT="/home/kubernetes/bin/nvidia")
    plan = Takeover(fleet)
    assert plan.values["nvidiaDriverRoot"] == "/home/kubernetes/bin/nvidia" and "nvidiaDevRoot" not in plan.values


def test_the_settings_of_its_pod_are_carried_over_or_named(fleet):
    made = put_driver(fleet, ADDITIONAL_XIDS_TO_IGNORE="79,94", MASK_NVIDIA_DRIVER_PARAMS="true", HTTP_ENDPOINT="")
    limits = {"limits": {"memory": "1Gi"}}
    pod_of(made)["containers"][1]["resources"] = limits
    made["spec"]["template"]["metadata"] = {"annotations": {"a": "b"}, "labels": {"team": "ml"}}
    made["spec"]["updateStrategy"] = {"rollingUpdate": {"maxUnavailable": "100%"}}
    put(fleet, made)
    plan = Takeover(fleet)
    assert plan.values.items() >= {"resources": limits, "podAnnotations": {"a": "b"},
                                   "devicePlugin": {"env": {"DP_DISABLE_HEALTHCHECKS": "79,94"}}}.items()
    for words in "read them: MASK_NVIDIA_DRIVER_PARAMS.", "the label team", "maxUnavailable of 100%":
        assert words in plan.notes


def test_its_defaults_and_unknown_features_are_named(fleet):
    put_driver(fleet, FEATURE_GATES="ComputeDomainCliques=true,Later=true,Off=false,TimeSlicingSettings=true,")
    notes = Takeover(fleet).notes
    assert [line for line in notes.splitlines() if " is on. " in line] == [
        "TimeSlicingSettings is on. ndp accepts the time slice of a claim, but does not apply it.",
        "Later is on. ndp does not know this feature."]
    assert "dra.adminAccess: true" in notes and "failOnInitError: false" in notes


def test_a_release_of_flux_is_changed_in_git(fleet):
    made = put_driver(fleet)
    made["metadata"]["labels"] |= FLUX
    put(fleet, made)
    plan = Takeover(fleet)
    assert "Flux's HelmRelease infra/nvdp" in plan.steps[2]["text"]
    assert plan.steps[3]["command"].startswith("kubectl wait --for=delete ")
    assert "NVIDIAS_CHART" not in json.dumps(plan.steps + plan.way_back)


def test_quotas_that_the_new_classes_get_around_are_named(fleet):
    put_driver(fleet)
    fleet.api.put("/api/v1/namespaces/ml/resourcequotas/gpus", spec={"hard": {f"requests.{GPU}": "2"}})
    key = "deviceclass.resource.k8s.io/devices"
    assert Takeover(fleet, status=1).problem("namespaces: ml.").endswith(
        f'{{gpu-memory.ndp.nvidia.com.{key}: "0", gpu.ndp.nvidia.com.{key}: "0"}}.')
    fleet.api.put("/api/v1/namespaces/small/resourcequotas/mig", spec={"hard": {f"mig.nvidia.com.{key}": "3"}})
    fleet.api.objects[f"{DRA}/resourceslices/00000-{DRIVER}-n1-x7k2p"]["spec"]["devices"] = [
        {"attributes": {}}, *({"attributes": {"profile": {"string": each}}} for each in ["1g.10gb+me", "3g.40gb"])]
    assert Takeover(fleet, status=1).problem("namespaces: small.").endswith(
        '{requests.nvidia.com/mig-1g.10gb.me: "3", requests.nvidia.com/mig-3g.40gb: "3"}.')
    fleet.api.refuse = {"/resourcequotas": 403}
    assert "cannot read the ResourceQuotas" in Takeover(fleet).notes


@pytest.mark.parametrize(("blocks", "dra", "says"), [
    (["OtherPlugin"], True, "ndp can take over on 1 of 1 nodes"),
    (["OtherPlugin", "NoCdiEntry"], True, "n1: it has NoCdiEntry"),
    (["OtherPlugin"], False, "n1: it does not use DRA yet"),
])
def test_the_check_lets_only_nvidias_driver_be_in_the_way(fleet, blocks, dra, says):
    fleet.add_plugin("n1", **report(0, *blocks, usesDra=dra))
    said = fleet.run("check", "ndp", "-n", "gpu", "--before-takeover", status=int(says.startswith("n1")))
    assert said.splitlines()[0] == says
