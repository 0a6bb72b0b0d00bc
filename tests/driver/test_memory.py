"""The plugin's memory over many driver sessions. Resets, MIG layouts and unreadable GPUs all open new ones."""

import pathlib
import re
import signal

import pytest

from support.realnvml import kernel
from support.realnvml.apis import DevicePluginApi
from support.sim.node import GPU, eventually


def memory_mib(plugin, field):
    status = pathlib.Path(f"/proc/{plugin.process.pid}/status").read_text()
    return int(re.search(rf"{field}:\s+(\d+)", status)[1]) / 1024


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
        peaks.append(memory_mib(plugin, "VmHWM"))
        plugin.signal(signal.SIGHUP)
    print(f"peak: {peaks[0]:.1f} MiB in the first session, {peaks[-1]:.1f} MiB in the last")
    assert peaks[-1] < 60


@pytest.mark.long
@pytest.mark.parametrize(("limit", "most_mib"), [({}, 2), ({"memoryLimit": "1Gi"}, 8)], ids=["plain", "memory limits"])
def test_beside_the_persistence_daemon_memory_does_not_depend_on_the_file_limit(machine, limit, most_mib):
    library = kernel.high_file_limit()
    machine.boot("550", gpus=1).grant_sensor_page().start_persistenced()
    config = {"sharing": {"timeSlicing": {"resources": [{"name": GPU, "replicas": 2} | limit]}},
              "health": {"polling": {"interval": "200ms"}}}
    plugin, sizes = DevicePluginApi(machine).start(config=config, env={"LD_PRELOAD": str(library)}).plugin, []

    def is_open():
        machine.kernel.send_xid(0, 63)
        return plugin.log().count("driver session opened") > len(sizes) and machine.kernel.listeners(0)

    while len(sizes) < 20:
        eventually(is_open, "a new session is open", pause=0.1)
        machine.until_polled(0, 2)
        sizes.append(memory_mib(plugin, "RssAnon"))
        assert sizes[-1] - sizes[0] < most_mib, sizes
        plugin.signal(signal.SIGHUP)
    print(f"{sizes[0]:.1f} MiB in the first session, {sizes[-1]:.1f} MiB in the last")
