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


@pytest.mark.parametrize("age", [None, "0s", "1h"])
def test_only_a_given_minimum_age_of_claims_overrides_the_default_and_the_file(age):
    release = Release({"dra": {"evict": True, "evictMinAge": age}})
    assert "evictMinAge" not in release.warnings
    assert env(release.pod()).get("NDP_DRA_EVICT_MIN_AGE") == age


@pytest.mark.parametrize("age", [0, 10, "-1m"])
def test_the_minimum_age_of_claims_is_a_duration(tmp_path, age):
    assert f"dra.evictMinAge: '{age}' is not a duration" in run_helm(tmp_path, {"dra": {"evictMinAge": age}}).stderr
