"""agent.evict gives permissions for pods only together with their policy."""

import pytest

from support.shipped.chart import NAME, Release, env, run_helm


def verbs_for_pods(release):
    return {resource: rule["verbs"] for each in release.objects for rule in each.get("rules", [])
            for resource in rule["resources"] if resource.startswith("pods")}


def test_only_the_setting_gives_permissions():
    assert not verbs_for_pods(Release({"api": "dra", "dra": {"evict": True}}, "--kube-version=1.36.0"))
    release = Release({"agent": {"evict": True}})
    assert verbs_for_pods(release) == {"pods": ["delete"], "pods/status": ["update"]}
    assert env(release.pod(), "agent").items() >= {"EVICT": "true", "EVICT_MIN_AGE": "10m"}.items()
    policy = release.specs("ValidatingAdmissionPolicy")[f"{NAME}-agent-pods"]
    assert all(each["message"].startswith("ndp evicts only ") for each in policy["validations"])


@pytest.mark.parametrize(("agent", "version", "says"), [
    ({}, "1.29", "agent.evict: needs"),
    ({"admissionPolicies": True}, "1.29", "agent.evict: needs"),
    ({"admissionPolicies": False}, "1.34", "agent.evict: needs"),
    ({"enabled": False}, "1.34", "agent.evict: needs"),
    ({"evictMinAge": 10}, "1.34", "agent.evictMinAge: '10' is not a duration"),
])
def test_refusals(tmp_path, agent, version, says):
    assert says in run_helm(tmp_path, {"agent": {"evict": True} | agent}, f"--kube-version={version}").stderr
