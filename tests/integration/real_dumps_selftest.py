"""`ndp selftest` on each dump of a real machine, after its programs have ended."""

import re

import pytest

from support.privileges import can_mount
from support.sim import rebuilt, smidump
from support.sim.dumps import BROKEN, FILES, mig_layout
from support.sim.selftest import in_pod, results, selftest

# Each GPU of these shows more memory in use than an idle server does, and no compute process.
DESKTOPS = {"rtx-3080", "titan-v", "gt-1030", "rtx-3060-v12", "rtx-3080-v12", "tesla_p4"}


@pytest.mark.parametrize("file", FILES, ids=lambda file: f"{file.parent.name}/{file.stem}")
def test_an_idle_machine_passes_and_only_a_broken_one_has_warnings(node, file):
    text = file.read_text()
    gpus = smidump.read(text)[0]
    links = {"nvswitch": 18} if gpus[0].text("/fabric/state") == "Completed" else {"ports": 2 * ("inActive" in text)}
    driver = re.search(r"(?:<driver_version>|Driver Version +: )([\d.]+)", text)[1]
    rebuilt.up(node, [gpu.profile() for gpu in gpus], links=links, driver=driver)
    for index, gpu in enumerate(gpus):
        used = 0 if gpu.busy else gpu.number("/fb_memory_usage/used")
        settings = [each for each in gpu.settings() if "memory-used" not in each]
        node.sim(f"set --gpu {index} --memory-used={used}", *settings)
        if gpu.mig_sizes:
            node.partition(index, mig_layout(text, gpu))

    if gpus[0].text("/addressing_mode") == "Unknown Error":
        # Before driver 580, only nvidia-smi can ask for the mode. By reports of such machines, CUDA fails there.
        node.sim("function --function nvmlDeviceGetAddressingMode --error 13")
        node.sim("set --cuda-fault no-start")
        checks = selftest(node, status=1)
        assert results(checks, "kernel") == ["failed"] * len(gpus) and "nvidia_uvm" in checks["GPU 0 kernel"], checks
        return

    is_desktop = file.stem in DESKTOPS or file.stem.startswith("geforce-")
    checks = selftest(node, status=3 if is_desktop else 0)
    warnings = {name for name, said in checks.items() if said.startswith("warning")}
    assert warnings == {f"GPU {gpu}" if reason == "RowRemapPending" else f"GPU {gpu} {reason}"
                        for gpu, reason in BROKEN.get(file.stem, set())}, checks
    if not is_desktop:
        assert results(checks, "kernel") == ["passed"] * sum(len(gpu.mig_sizes) or 1 for gpu in gpus), checks
        return
    assert "--even-if-used 0" in checks["GPU 0 kernel"]
    if can_mount():
        status, said = in_pod(node, ["nvidia0"])
        assert status == 0 and "selftest passed: " in said, said
