"""A claim that the scheduler has allocated again, although the kubelet has not unprepared it."""

from support.sim.claims import prepared, serve
from support.sim.dra import results
from support.sim.node import eventually


def test_a_claim_whose_gpu_went_to_another_claim_is_prepared_with_its_new_gpu(node):
    dra, _ = serve(node, gpus=2)
    assert dra.prepare("moved", "gpu-0") == prepared("moved", "gpu-0")
    waiting = dra.call("Prepare", "next")
    dra.answer(next={"results": results("gpu-0")})
    dra.question("moved")  # ndp has noticed the conflict, and keeps asking about this claim
    again = dra.call("Prepare", "moved")

    def has_moved():
        dra.write("answers", {"answers": [{"request": each["request"], "uid": "moved", "results": results("gpu-1")}
                                          for each in dra.read("asked")["claims"] if each["uid"] == "moved"]})
        return dra.nodes("moved") == ["/dev/nvidia1"]

    eventually(has_moved, "the claim has its new GPU", pause=0.1)
    assert again.outcomes() == {"moved": prepared("moved", "gpu-1")}
    assert waiting.outcomes() == {"next": prepared("next", "gpu-0")}
