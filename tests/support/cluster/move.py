"""The values and pods for a node that moves between the two APIs."""

from support.containers.node import main_container
from support.sim.node import GPU

VALUES = ["dra.enabled=true", "devicePlugin.env.HOST_ROOT=/driver-root"]


def holder(seconds, **more):
    """Logs its GPUs when it begins and when it ends."""
    say = "echo /dev/nvidia[0-9]*"
    return main_container({GPU: 1}, command=["/bin/sh", "-c", f"{say}; trap exit TERM; sleep {seconds} & wait; {say}"],
                          **more)
