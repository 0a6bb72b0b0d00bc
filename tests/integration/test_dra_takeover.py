"""Claims that NVIDIA's DRA driver has prepared, over reboots. test_dra_api.py has the takeover itself."""

import json
import shutil

from support.sim.both_apis import claims, prepare_as_nvidia, up
from support.sim.claims import prepared
from support.sim.node import eventually


def reboot(node, dra):
    """The GPUs come back with their minor numbers in reverse."""
    dra.plugin.kill()
    shutil.rmtree(node.dir / "cdi", ignore_errors=True)
    node.sim("boot", "--order", "2,1,0")


def holders(plugin):
    return {gpu["uuid"]: gpu["claims"] for gpu in plugin.status()["gpus"] if gpu.get("claims")}


def test_a_claim_that_was_taken_over_has_its_own_gpu_after_a_reboot(node):
    dra = up(node)
    uuid = node.uuid(0)
    prepare_as_nvidia(dra, "theirs", "gpu-0")
    assert claims(dra.serve()) == [["theirs"], [], []]
    reboot(node, dra)
    plugin = dra.serve()
    assert holders(plugin) == {uuid: ["theirs"]}
    assert dra.prepare("theirs", "gpu-0") == prepared("theirs", "gpu-0") and dra.nodes("theirs") == ["/dev/nvidia2"]


def test_names_follow_nvidias_driver_if_it_has_prepared_the_claims_of_this_boot(node):
    def boots():
        return [each["bootId"] for each in json.loads((node.kubelet_dir / ".ndp-claims").read_text())["claims"]]

    dra = up(node)
    prepare_as_nvidia(dra, "theirs", "gpu-0")
    dra.serve()
    before = boots()
    reboot(node, dra)
    # For that driver, gpu-0 is the GPU that has the minor number 0 now.
    (uuid,) = [gpu["uuid"] for gpu in node.gpus() if gpu["minor"] == 0]
    prepare_as_nvidia(dra, "theirs", "gpu-0")
    plugin = dra.serve()
    assert holders(plugin) == {uuid: ["theirs"]}
    eventually(lambda: dra.name_of(uuid) == "gpu-0", "the slices have its name")
    assert boots() != before  # else the claim would be forgotten after ten minutes
