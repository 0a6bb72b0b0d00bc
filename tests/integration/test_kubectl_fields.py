"""In all tests, `kubectl ndp` aborts if it reads a field that its query has dropped."""

import os
import signal
import subprocess

import pytest

from support import endings
from support.api.fleet import PORTABLE

CHECK = "NDP_TEST_DROPPED_FIELDS"


@pytest.mark.skipif(PORTABLE, reason="the abort would leave `kubectl proxy` running")
@pytest.mark.parametrize(("field", "command"), [("unschedulable", []), ("resourceClaims", ["top"])])
def test_the_check_notices_a_read_of_a_dropped_field(fleet, field, command):
    fleet.add_node("n1")
    fleet.api.objects["/api/v1/nodes/n1"]["spec"] = {}
    fleet.add_pod("ml/p", "n1")
    assert "n1" in fleet.run(*command)
    fleet.env[CHECK] = field
    assert f"the field {field} is read, but its query keeps only" in fleet.run(*command, status=-signal.SIGABRT)
    assert len(endings.new_crashes()) == 1


def test_the_check_is_enabled_even_if_a_test_has_its_own_environment(fleet):
    assert CHECK in os.environ
    for env in fleet.env, {"KUBECONFIG": "of a real API server"}:
        assert f"{CHECK}=" in subprocess.check_output(["/usr/bin/env"], env=env, text=True)
