"""The alerts, as Prometheus' own tool sees them."""

import json
import re

import pytest
import yaml

from support import ROOT
from support.shipped.prometheus import FILES, FIRING, check_alerts, check_queries, promtool, samples_of
from support.sim.node import LASTING, eventually
from support.sim.observer import Observer

# A series on a good node and on a bad one, a value for each minute, and the alert of the bad node.
ALERTS = [
    ('up{app="ndp",', "1x68 0 0", "0x70", "NdpDown"),
    ('ndp_devices_unhealthy{reason="Xid48",', "1x10", "1x70", "NdpDevicesUnhealthy"),
    ('ndp_conditions{reason="GpuMissing",', "1x10", "1x70", "NdpGpuMissing"),
    ("ndp_gpu_degraded{", "0x60 1x9", "1x70", "NdpGpuDegraded"),
    ('ndp_conditions{reason="NvSwitchError",', "1x10", "1x70", "NdpNvSwitchError"),
    ('ndp_registered{resource="gpu",', "1x68 0 0", "0x70", "NdpNotRegistered"),
    ('ndp_conditions{reason="SlicesNotPublished",', "1x10", "1x70", "NdpSlicesNotPublished"),
    ("ndp_driver_last_answer_timestamp_seconds{", "0+60x70", "0x70", "NdpDriverSilent"),
    ('ndp_conditions{reason="ConfigInvalid",', "1x10", "1x70", "NdpConfigInvalid"),
    ('ndp_conditions{reason="MigLayoutRefused",', "1x10", "1x70", "NdpConfigNotInForce"),
    ('ndp_conditions{reason="DraUnavailable",', "1x10", "1x70", "NdpConfigNotInForce"),
    ("ndp_prepare_errors_total{", "5x70", "0x65 1x4", "NdpAllocationsRefused"),
    ('ndp_allocation_errors_total{resource="gpu",', "5x70", "0x65 1x4", "NdpAllocationsRefused"),
    ("ndp_driver_released{", "0x40 1x29", "1x70", "NdpReleased"),
]


def with_others(name, values):
    """With the series that rules read beside this one."""
    return {'ndp_conditions{reason="NvLinkDown",': "1x70", "ndp_driver_released{": "0x70", name: values}


@pytest.mark.parametrize(("name", "bad", "alert"), [(name, bad, alert) for name, _, bad, alert in ALERTS])
def test_an_alert_outlasts_a_new_pod_that_comes_three_minutes_later(tmp_path, name, bad, alert):
    series = {}
    for start, values in with_others(name, bad).items():
        series[f'{start}node="n1",pod="old",instance="old"}}'] = f"{values} stale"
        series[f'{start}node="n1",pod="new",instance="new"}}'] = f"_x74 {values}"
    minutes = 4 if alert == "NdpAllocationsRefused" else 20  # that one ends by itself
    check_queries(tmp_path, series, f"{69 + minutes}m30s", {
        f"count by (alertname) (count_over_time({FIRING}[{minutes}m]) == {minutes})": f'{{alertname="{alert}"}}',
        f"count(count_over_time(ALERTS[{minutes}m]))": "{}"})


def test_alerts_name_gpu_and_reason_and_a_fence_hides_no_fault(node):
    def scrape(plugin):
        wanted = {"Xid48", "RecoveryAction", "Fenced", "GpuMissing", "HardwareSlowdown"}
        eventually(lambda: wanted <= {each["reason"] for each in plugin.conditions()}
                   and plugin.metric("ndp_registered"), "all is known")
        return samples_of(plugin.get("/metrics")[1])

    plugin = node.serve(config=LASTING)
    node.await_events()
    node.xid(0, 48)
    plugin.until_unhealthy(node.uuid(0), "Xid48")
    node.ndp("health", "fence", "0", "--reason", "fan")
    node.sim("set --gpu 2 --load 90 --clock-reasons 128")
    node.sim("gpu --gpu 7 --remove")
    old = scrape(plugin)
    plugin.stop()
    new = scrape(node.start_plugin(config=LASTING))
    series = [{"series": re.sub(r"\{|$", f'{{node="n1",pod="{pod}",', name, count=1) + "}" * ("{" not in name),
               "values": values.format(value)}
              for pod, samples, values in [("old", old, "{}+0x20 stale"), ("new", new, "_x22 {}+0x10")]
              for name, value in samples.items()]
    expected = {
        "NdpDevicesUnhealthy": ("GPU {} of n1 has Unhealthy devices ({})", {},
                                [(0, "Xid48"), (0, "Fenced"), (7, "GpuMissing")]),
        "NdpGpuMissing": ("the driver of n1 does not have GPU {} ({})", {"blocks": "true"}, [(7, "GpuMissing")]),
        "NdpGpuDegraded": ("GPU {} of n1 is degraded ({}), and can slow a whole job down", {},
                           [(2, "HardwareSlowdown")]),
    }
    rules = {rule["alert"]: rule for rule in yaml.safe_load((FILES / "alerts.yaml").read_text())["groups"][0]["rules"]}
    checks = [{"alertname": alert, "eval_time": at, "exp_alerts": [
        {"exp_labels": {"severity": "warning", "node": "n1", "gpu": node.uuid(gpu), "index": str(gpu),
                        "reason": reason} | labels,
         "exp_annotations": {key: text.replace("{{ $labels.node }}", "n1")
                             for key, text in rules[alert]["annotations"].items()}
         | {"summary": summary.format(gpu, reason)}}
        for gpu, reason in firing]}
        for alert, (summary, labels, firing) in expected.items() for at in ("20m", "21m", "30m")]
    (node.dir / "test.yaml").write_text(json.dumps({"rule_files": [str(FILES / "alerts.yaml")], "tests": [
        {"interval": "1m", "input_series": series, "alert_rule_test": checks}]}))
    promtool("test", "rules", node.dir / "test.yaml")


def test_an_observer_raises_alerts_only_for_faults_of_gpus(node):
    def check(observer, *alerts):
        check_alerts(node.dir, samples_of(observer.get("/metrics")[1]), *alerts)

    node.up("dgx-b200", "--gpus", "3")
    node.sim("mig --gpu 2 --mode on --permission off")
    without_driver = Observer(node, config=LASTING, driver_root="none")
    observer = Observer(node, config=LASTING)
    observer.until_states("available", "available", "partly observed")
    check(observer)
    node.sim("set --gpu 0 --remap-failure 1")
    node.sim("set --gpu 1 --unrepairable 1")
    eventually(lambda: len(observer.conditions()) == 3 and without_driver.conditions(), "all is known")
    check(observer, "NdpDevicesUnhealthy", "NdpGpuDegraded")
    check(without_driver)


def test_the_alert_for_degraded_gpus_knows_each_reason():
    rule = (FILES / "alerts.yaml").read_text().split("alert: NdpGpuDegraded")[1]
    reasons = re.findall(r"Reason::k(\w+)", (ROOT / "src/gpu/health/degradation.cc").read_text())
    assert set(re.search(r'reason=~"(.*)"', rule)[1].split("|")) == {*reasons, "RepeatedFaults"}


def test_each_alert_fires_for_the_bad_node_only_and_has_a_runbook(tmp_path):
    rules = yaml.safe_load((FILES / "alerts.yaml").read_text())["groups"][0]["rules"]
    assert [rule["alert"] for rule in rules] == list(dict.fromkeys(alert for *_, alert in ALERTS))
    docs = "".join((ROOT / f"docs/{page}.md").read_text() for page in ["monitoring", "reference/metrics"])
    for name, good, bad, alert in ALERTS:
        assert f"### `{alert}`" in docs and f"`{name.split('{')[0]}`" in docs
        series = {}
        for node, values in [("good", good), ("bad", bad)]:
            series |= {f'{start}node="{node}"}}': each for start, each in with_others(name, values).items()}
        check_queries(tmp_path, series, "70m", {
            f"group by (alertname, node) ({FIRING})": f'{{alertname="{alert}", node="bad"}}'})


def test_prometheus_takes_the_example_configuration(tmp_path):
    config = yaml.safe_load((ROOT / "examples/prometheus/prometheus.yaml").read_text())
    del config["scrape_configs"][0]["kubernetes_sd_configs"]  # Debian's build lacks this discovery
    (tmp_path / "prometheus.yaml").write_text(json.dumps(config))
    (tmp_path / "alerts.yaml").write_text((FILES / "alerts.yaml").read_text())
    promtool("check", "config", tmp_path / "prometheus.yaml")
