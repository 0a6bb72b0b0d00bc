"""The plugin's memory over many driver sessions. Resets, MIG layouts and unreadable GPUs all open new ones."""

import pathlib
import re
import signal

import pytest

from support.realnvml.apis import DevicePluginApi
from support.sim.node import eventually


def peak_mib(plugin):
    status = pathlib.Path(f"/proc/{plugin.process.pid}/status").read_text()
    return int(re.search(r"VmHWM:\s+(\d+)", status)[1]) / 1024


@pytest.mark.long
@pytest.mark.release
def test_new_sessions_with_56_mig_devices_stay_below_60_mib(machine):
    machine.boot("550")
    machine.partition("0,1,2,3,4,5,6,7", ",".join(["1g.10gb"] * 7))
    served = DevicePluginApi(machine).start("--mig-strategy=single", config={"health": {"polling": {"interval": "1s"}}})
    plugin, peaks = served.plugin, []

    def is_open():
        machine.kernel.send_xid(7, 63)  # ndp ignores it, but it ends the old session's wait for events
        return plugin.log().count("driver session opened") > len(peaks) and machine.kernel.listeners(7)

    while len(peaks) < 60:
        eventually(is_open, "a new session is open", pause=0.1)
        machine.until_polled(7, 2)
        served.until_offered(56)
        peaks.append(peak_mib(plugin))
        plugin.signal(signal.SIGHUP)
    print(f"peak: {peaks[0]:.1f} MiB in the first session, {peaks[-1]:.1f} MiB in the last")
    assert peaks[-1] < 60
