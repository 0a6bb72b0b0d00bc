"""Packages replace the driver's libraries while the old kernel module stays loaded."""

import pytest

from support import realdriver
from support.realnvml.apis import APIS
from support.realnvml.client import Client
from support.sim.node import eventually, quick


@pytest.mark.parametrize(("loaded", "installed", "api"), [("535", "550", "device-plugin"), ("550", "535", "dra")])
def test_status_and_doctor_name_both_versions_and_a_reboot(machine, loaded, installed, api):
    served = APIS[api](machine.boot(loaded, gpus=1))
    served.start("--device-list-strategy=auto", config=quick() | {"rescanInterval": "1s"}).until_offered(1)
    machine.replace_libraries(installed)
    assert Client().ask("nvmlInit()") == "LibRmVersionMismatch"
    new = realdriver.version(installed)
    cause = f"libraries have version {new}, but its kernel module has version {machine.version}"
    (trouble,) = eventually(lambda: served.plugin.conditions(cause, reason="DriverUnavailable", blocks=True),
                            "both versions are named", pause=0.1)
    assert trouble["nextStep"].startswith("drain and reboot the node")
    for output in served.node.ndp("status"), served.node.ndp("doctor", ok=False):
        said = " ".join(output.split())
        assert cause in said and trouble["nextStep"] in said and "--driver-root-ctr-path" not in said
    machine.replace_libraries(loaded)
    served.plugin.until_healthy(served.node.uuid(0))
