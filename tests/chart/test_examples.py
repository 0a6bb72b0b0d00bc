"""The chart takes each values file in examples/ without a warning, and does what the example says."""

import pytest
import yaml

from support import ROOT
from support.shipped.chart import CHART, NAME, Release

EXAMPLES = ROOT / "examples"


def render(name):
    values = yaml.safe_load((EXAMPLES / name).read_text())
    return Release(values | {"strictValues": True}, "--kube-version=1.36.0")


@pytest.mark.parametrize("name", sorted(str(file.relative_to(EXAMPLES)) for file in EXAMPLES.rglob("*values.yaml")))
def test_values_change_something_and_give_no_warning(name):
    release, plain = render(name), Release({}, "--kube-version=1.36.0")
    # `helm template` cannot know that no release of NVIDIA's chart is replaced, so it compares the two.
    assert [line for line in release.warnings.splitlines() if "NVIDIA's chart" not in line] == []
    assert release.objects != plain.objects


@pytest.mark.parametrize("name", ["claim", "memory-share", "monitor"])
def test_the_values_create_the_class_that_the_claim_names(name):
    template, _ = yaml.safe_load_all((EXAMPLES / name / "pod.yaml").read_text())
    (request,) = template["spec"]["spec"]["devices"]["requests"]
    assert request["exactly"]["deviceClassName"] in render(f"{name}/values.yaml").specs("DeviceClass")


def test_the_plain_prometheus_scrapes_like_the_pod_monitor():
    release = render("prometheus/values.yaml")
    ((endpoint,),) = [each["podMetricsEndpoints"] for each in release.specs("PodMonitor").values()]
    (job,) = yaml.safe_load((EXAMPLES / "prometheus/prometheus.yaml").read_text())["scrape_configs"]
    keep, *labels = job["relabel_configs"]
    assert keep["regex"] == endpoint["port"]
    assert [[*each.values()] for each in labels] == [[*each.values()] for each in endpoint["relabelings"]]
    key, value = job["kubernetes_sd_configs"][0]["selectors"][0]["label"].split("=")
    assert release.daemonsets[NAME]["template"]["metadata"]["labels"][key] == value


def test_the_simulator_has_the_tag_of_its_archive():
    daemonset = yaml.safe_load((EXAMPLES / "simulator/daemonset.yaml").read_text())
    (simulator,) = daemonset["spec"]["template"]["spec"]["containers"]
    version = yaml.safe_load((CHART / "Chart.yaml").read_text())["version"]
    assert simulator["image"] == f"localhost/ndp-simulator:{version}", "run make chart"
