"""Resets while the driver is unloaded or replaced."""

import json

import pytest

from support.sim.node import WAIT_WITH_ENVVAR, eventually, quick
from support.sim.reset import said, until, without_kubelet


@pytest.mark.parametrize("automatic", [False, True], ids=["requested", "automatic"])
def test_a_reset_that_is_due_waits_for_the_driver(node, automatic):
    node.up("pcie-t4", "--gpus", "2")
    node.sim("set --recovery-action -1")
    plugin, smi = without_kubelet(node, config=quick())
    node.until_called("nvmlEventSetWait_v2")
    node.xid(0, 48)
    until(plugin, reason="Xid48")
    node.ndp("release")
    if automatic:
        node.write_config(quick(recovery={"autoReset": True}))
        until(plugin, reason="AutoResetSkipped")
    node.sim("driver gone")
    node.ndp("resume")
    until(plugin, reason="DriverUnavailable")
    assert "it would wait until the driver is available" in said(node, node.uuid(0), "--dry-run")
    if not automatic:
        said(node, node.uuid(0), "--no-wait", ok=True)
    until(plugin, "until the driver is available", reason="ResetWaits")
    node.until_called("nvmlInitWithFlags")
    assert not smi.resets() and not plugin.conditions(reason="ResetFailed")
    node.sim("driver back")
    eventually(lambda: not plugin.conditions(), "the GPU is repaired")
    assert all(worked for _, worked in smi.resets()) and (automatic or smi.resets())


def reset_as_the_driver_returns(node, hold_at=None):
    """The reset begins during the first scan, so ndp still has the error from before."""
    node.up("pcie-t4", "--gpus", "2")
    node.sim("set --recovery-action -1")
    plugin, smi = without_kubelet(node, config=quick(watchdog="5s"))
    node.until_called("nvmlEventSetWait_v2")
    eventually(lambda: "GPU links read" in plugin.log(), "the links are read")
    node.xid(0, 48)
    until(plugin, reason="Xid48")
    node.ndp("release")
    node.sim("driver gone")
    node.ndp("resume")
    until(plugin, reason="DriverUnavailable")
    node.sim("function --function nvmlDeviceGetUUID --latency 300ms")
    said(node, node.uuid(0), "--no-wait", ok=True)
    until(plugin, "until the driver is available", reason="ResetWaits")
    hold = hold_at and smi.hold(hold_at)
    node.sim("driver back")
    return plugin, smi, hold


@pytest.mark.parametrize("attempt", range(3))  # a race, which the old error won in three of four attempts
def test_an_error_from_before_a_reset_does_not_fail_it(node, attempt):
    _, smi, _ = reset_as_the_driver_returns(node)
    eventually(lambda: reset_record(node)["state"] not in ("waiting", "running"), "the reset has ended")
    assert reset_record(node)["state"] == "done" and [worked for _, worked in smi.resets()] == [True]


@pytest.mark.long
@pytest.mark.parametrize("function", ["nvmlInitWithFlags", "nvmlDeviceGetCount_v2"])
@pytest.mark.parametrize("how", ["--error 999", "--hang"])
def test_a_driver_that_returns_and_then_breaks_in_the_reset_fails_it(node, function, how):
    plugin, smi, hold = reset_as_the_driver_returns(node, hold_at="-pm 1")
    smi.until_held()
    node.sim(f"function --function {function} {how}")
    hold.unlink()
    until(plugin, "does not work after", reason="ResetFailed")


def begin_reset(node, automatic, hold_at, gpus=2):
    """Resets GPU 0 after XID 48, until nvidia-smi has done the call `hold_at`."""
    node.up("dgx-h100", "--gpus", str(gpus))
    node.sim("set --recovery-action -1")
    plugin, smi = without_kubelet(node, config=quick(recovery={"autoReset": automatic}))
    node.until_called("nvmlEventSetWait_v2")
    hold = smi.hold(hold_at)
    node.xid(0, 48)
    until(plugin, reason="Xid48")
    if not automatic:
        said(node, "0", "--no-wait", ok=True)
    smi.until_held()
    return plugin, smi, hold


def replace_smi(smi, commands):
    """A call that is held goes on with the old script."""
    new = smi.folder / "new"
    new.write_text(f"#!/bin/sh\n{commands}\n")
    new.chmod(0o755)
    new.rename(smi.script)


def reset_record(node):
    (record,) = json.loads(next(node.kubelet_dir.rglob("resets.json")).read_text())["gpus"].values()
    return record


@pytest.mark.parametrize("automatic", [False, True], ids=["requested", "automatic"])
@pytest.mark.parametrize(("hold_at", "gone", "gpus"), [
    ("--query-gpu=persistence_mode --format=csv,noheader", "driver gone", 8), ("-pm 0", "driver gone", 1),
    ("-pm 0", "driver gone --files", 2)], ids=["before the mode", "before the reset", "with its files"])
def test_a_reset_whose_driver_leaves_as_it_begins_waits_again(node, automatic, hold_at, gone, gpus):
    plugin, smi, hold = begin_reset(node, automatic, hold_at, gpus)
    node.sim(gone)
    if gone.endswith("--files"):
        smi.script.rename(node.dir / "away")
    hold.unlink()
    until(plugin, reason="DriverUnavailable")
    eventually(lambda: reset_record(node)["state"] != "running", "the round has ended")
    assert reset_record(node)["state"] == ("none" if automatic else "waiting")
    assert not reset_record(node).get("automatic") and not plugin.conditions(reason="ResetFailed")
    if gone.endswith("--files"):
        (node.dir / "away").rename(smi.script)
    node.sim("driver back")
    eventually(lambda: not plugin.conditions() and smi.has_persistence(0), "the GPU is repaired")
    assert automatic or smi.resets()[-1][1]


@pytest.mark.long
@pytest.mark.parametrize("can_restore", [True, False])
def test_an_automatic_reset_is_repeated_although_persistence_mode_is_still_off(node, can_restore):
    plugin, smi, hold = begin_reset(node, True, "-pm 0")
    working = smi.script.read_text()
    replace_smi(smi, "exit 9")
    node.sim("function --function nvmlInitWithFlags --error 9")  # unlike a reload, this keeps the fault
    hold.unlink()
    until(plugin, "until the driver is available", reason="ResetWaits")
    replace_smi(smi, working if can_restore else f'[ "$3" = -pm ] && echo refused && exit 255\n{working}')
    node.sim("function --function nvmlInitWithFlags --error 0")
    if can_restore:
        eventually(lambda: not plugin.conditions() and smi.has_persistence(0), "the GPU is repaired")
    else:
        until(plugin, "refused", "persistence mode is still off", reason="ResetFailed")
    assert [worked for _, worked in smi.resets()] == [True]


@pytest.mark.long
@pytest.mark.parametrize("restarts", [False, True], ids=["same plugin", "new plugin"])
def test_a_mode_that_stays_off_after_the_driver_has_returned_is_shown(node, restarts):
    plugin, smi, hold = begin_reset(node, True, "-pm 0")
    node.sim("driver gone")
    replace_smi(smi, "exit 9")
    hold.unlink()
    eventually(lambda: reset_record(node)["state"] == "none", "the round has ended")
    node.write_config(quick())  # so that no further try can come before the fault has ended
    if restarts:
        plugin.stop()
        plugin = node.start_plugin(*WAIT_WITH_ENVVAR, config=quick())
        until(plugin, reason="DriverUnavailable")
    replace_smi(smi, "echo refused; exit 255")
    node.sim("driver back")
    assert not until(plugin, "refused", "persistence mode is still off", reason="ResetFailed")["blocks"]
    smi.script.unlink()
    eventually(lambda: smi.has_persistence(0) and not plugin.conditions("still off"), "the mode is on again")


@pytest.mark.parametrize("restarts", [False, True], ids=["same plugin", "new plugin"])
def test_a_reset_that_waits_for_the_driver_is_cancelled_as_the_status_says(node, restarts):
    plugin, smi, hold = begin_reset(node, False, "-pm 0")
    uuid = node.uuid(0)
    node.sim("driver gone")
    hold.unlink()
    eventually(lambda: f"ndp reset {uuid} --cancel" in plugin.conditions(reason="ResetWaits")[0]["nextStep"],
               "the step names the GPU by its UUID")
    if restarts:
        plugin.stop()
        plugin = node.start_plugin(*WAIT_WITH_ENVVAR, config=quick())
        until(plugin, reason="DriverUnavailable")
        waits = until(plugin, "until the driver is available", reason="ResetWaits", gpu=uuid)
        assert f"ndp reset {uuid} --cancel" in waits["nextStep"]
        assert "ResetWaits" in node.ndp("status")
        assert "give the GPU's UUID" in said(node, "0", "--cancel")
        assert "no `ndp reset` waits" in said(node, "GPU-other", "--cancel")
    assert said(node, uuid, "--cancel", ok=True) == f"{uuid if restarts else 'GPU 0'}: the reset is cancelled"
    eventually(lambda: not plugin.conditions(reason="ResetWaits"), "the reset no longer waits")
    node.sim("driver back")
    eventually(lambda: not plugin.conditions() and smi.has_persistence(0), "the reload has cured the GPU")
    assert not any(worked for _, worked in smi.resets())


def test_a_reset_after_which_the_driver_is_gone_has_failed(node):
    plugin, _, hold = begin_reset(node, False, "--gpu-reset")
    node.sim("driver gone")
    hold.unlink()
    until(plugin, "turn persistence mode on again", reason="ResetFailed")


def test_a_reset_that_loses_the_driver_in_the_middle_has_failed(node):
    plugin, smi, hold = begin_reset(node, False, "-pm 0")
    replace_smi(smi, 'echo "the reset of GPU $2 has lost the driver"; exit 9')
    node.sim("driver gone")
    hold.unlink()
    until(plugin, "has lost the driver", "does not work after it", reason="ResetFailed")


def test_a_reset_fails_if_only_nvidia_smi_finds_no_driver(node):
    node.up("pcie-t4", "--gpus", "2")
    _, smi = without_kubelet(node)
    replace_smi(smi, "echo no driver; exit 9")
    assert "no driver" in said(node, "0")
