"""NVIDIA's hook for memory limits, with a driver that has them."""

import os
import pathlib
import shutil

import pytest

from support.containers.node import PROGRAMS


@pytest.fixture
def hook(node):
    """Installs a driver with memory limits, and returns the hook program."""
    if " cgroup2 " not in pathlib.Path("/proc/mounts").read_text():
        assert os.environ.get("CI") != "true", "the machine has no cgroup v2 hierarchy"
        pytest.skip("the machine has no cgroup v2 hierarchy")
    # On a host with both versions, runc puts containers into both. The hook must see version 2 alone.
    wrapper = node.dir / "nvidia-cdi-hook"
    wrapper.write_text(f"""#!/bin/sh
if [ "$1" = apply-cuda-memory-limits ] && [ ! -e /sys/fs/cgroup/cgroup.controllers ]; then
  exec unshare --mount sh -c 'mount --bind /sys/fs/cgroup/unified /sys/fs/cgroup && exec "$@"' - "$0" "$@"
fi
exec {PROGRAMS}/nvidia-cdi-hook "$@"
""")
    wrapper.chmod(0o755)
    # The plugin looks for these in the simulated machine.
    seen = {node.root / f"{wrapper}.real".lstrip("/"): PROGRAMS / "nvidia-cdi-hook", node.root / "bin/sh": "/bin/sh",
            node.root / str(wrapper).lstrip("/"): wrapper}
    for path, source in seen.items():
        path.parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(source, path)
    version = (node.driver.libraries / "libcuda.so.1").resolve().name.removeprefix("libcuda.so.")
    node.sim("driver upgrade", "--version", "615.20.01")
    yield wrapper
    node.clean()
    node.sim("driver upgrade", "--version", version)
    for path in seen:
        path.unlink()
