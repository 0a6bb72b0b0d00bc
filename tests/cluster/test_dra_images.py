"""With DRA, pods that do not run as root load the node's driver, whatever their image has."""

import yaml

from support.cluster.dra import installed, remove_pods, upgrade_to_hooks
from support.containers.user_pods import CUDA, OLD_CUDA, PLAIN, check_pod, libcuda_of, load_images, start_pod
from support.manual import blocks


def test_each_image_loads_the_driver_with_mounts_and_with_hooks(machine):
    load_images(machine)
    (cure,) = [yaml.safe_load(it) for it in blocks("docs/troubleshooting.md") if it.startswith("env:")]
    with installed(machine, "1.37", 16):
        try:
            pods = [start_pod(machine, PLAIN), start_pod(machine, CUDA), start_pod(machine, OLD_CUDA, **cure)]
            assert libcuda_of(machine, start_pod(machine, OLD_CUDA), machine.root) == "the image's"
            for pod in pods:
                check_pod(machine, pod, machine.root)

            upgrade_to_hooks(machine, 16)
            for pod in [start_pod(machine, each) for each in [PLAIN, CUDA, OLD_CUDA]]:
                check_pod(machine, pod, machine.root)
        finally:
            remove_pods(machine)
