"""The kinds of node_kinds.py, with what the installers of each platform do to a node. None of these systems is run."""

import dataclasses

from support.sim import driver_layouts as layouts
from support.sim.node_kinds import CDI, CONFIG, KINDS, NEW, OPERATOR, TOOLKIT, containerd, running


def variant(of, name, source, layout, **changes):
    return dataclasses.replace(of, name=name, source=source, layout=layout, **changes)


PLAIN, K3S = KINDS["kubeadm without the toolkit"], KINDS["k3s with the toolkit"]
COS, UBUNTU = (dataclasses.replace(KINDS[f"GKE with {system}"], files=NEW, has_dra=True)
               for system in ["Container-Optimized OS", "Ubuntu"])
GKE_UBUNTU = "NVIDIA/k8s-device-plugin, issue 1371; GoogleCloudPlatform/container-engine-accelerators, issue 132"
GKE_WITH_CACHE = variant(COS, "GKE with Container-Optimized OS and the driver in the cache",
                         "cos-gpu-installer of September 2023, UpdateHostLdCache", layouts.gke_cos)

_OLD_OPERATOR = KINDS["kubeadm with the GPU Operator's toolkit"]
OPERATOR_TOOLKIT = variant(
    _OLD_OPERATOR, "the GPU Operator's toolkit with runc as the default",
    "NVIDIA/gpu-operator, transformToolkitCtrForCDI", layouts.ubuntu, nvidia_is_default=False,
    files=_OLD_OPERATOR.files | {CONFIG: containerd(3, nvidia=f"/{OPERATOR}")})
OPERATOR_DRIVER = variant(
    OPERATOR_TOOLKIT, "the GPU Operator's driver on Ubuntu", "NVIDIA/gpu-driver-container", layouts.driver_container,
    profile="driver-container", driver_root=layouts.DRIVER_CONTAINER, dev_root=layouts.DRIVER_CONTAINER)

USR_LOCAL = variant(PLAIN, "the driver in /usr/local/nvidia", "tests/recordings/h200-580.178.04.jsonl", None,
                    profile="h200")

JETPACK = "NVIDIA/nvidia-container-toolkit: drivers.csv in testdata"
K0S = KINDS["k0s with containerd 1.7"]
MICROK8S = "var/snap/microk8s/common/run/containerd.sock"

VARIANTS = {kind.name: kind for kind in [
    variant(COS, "GKE with Container-Optimized OS and containerd 2", COS.source, None),
    GKE_WITH_CACHE,
    variant(UBUNTU, "GKE with Ubuntu and its link", GKE_UBUNTU, layouts.gke_ubuntu()),
    # No source says whether the cache lists the driver.
    variant(UBUNTU, "GKE with Ubuntu and the driver in the cache", GKE_UBUNTU, layouts.gke_ubuntu(layouts.GKE_UBUNTU)),
    variant(UBUNTU, "GKE with Ubuntu and its link in the cache", GKE_UBUNTU, layouts.gke_ubuntu(layouts.GKE_COS)),

    OPERATOR_TOOLKIT,
    OPERATOR_DRIVER,
    variant(OPERATOR_DRIVER, "the GPU Operator's driver with NRI", OPERATOR_TOOLKIT.source, layouts.driver_container,
            files=OPERATOR_DRIVER.files | NEW),
    variant(OPERATOR_DRIVER, "the GPU Operator's driver and a stray NVML", "NVIDIA/gpu-operator, validateHostDriver",
            layouts.stray_nvml),
    variant(OPERATOR_DRIVER, "the GPU Operator's driver in the host's cache", "cedana/cedana, number 837",
            layouts.cached_driver_container),
    variant(KINDS["OpenShift with the GPU Operator's driver and toolkit"], "OpenShift with the driver in lib64",
            "NVIDIA/gpu-driver-container, rhel9", layouts.openshift),

    variant(PLAIN, "Ubuntu with nvidia-headless", "canonical/nvidia-graphics-drivers, 580 and 595",
            layouts.headless_ubuntu),
    variant(K3S, "driver 595 with modeset", "Linux, create_compat_control_link; NVIDIA/nvidia-container-toolkit, 885",
            layouts.with_modeset, profile="desktop"),
    variant(PLAIN, "RHEL 9", "NVIDIA/yum-packaging-nvidia-driver of February 2025", layouts.rhel_9),
    variant(PLAIN, "Debian 13", "the file lists of Debian's packages", layouts.debian_13),
    variant(K3S, "Debian 13 with the toolkit", "the same", layouts.debian_13),
    variant(PLAIN, "Flatcar", "flatcar/scripts, setup-nvidia", layouts.flatcar),
    USR_LOCAL,
    variant(K3S, "the driver in /usr/local/nvidia, with the toolkit", USR_LOCAL.source, None, profile="h200"),
    variant(KINDS["Talos"], "Talos with its links", "siderolabs/extensions", layouts.talos),

    variant(KINDS["EKS with Amazon Linux 2023"], "EKS with the driver in lib64", "awslabs/amazon-eks-ami",
            layouts.amazon_linux),
    variant(KINDS["AKS"], "AKS with its second copy of the driver", "Azure/aks-gpu, install.sh", layouts.aks),

    variant(PLAIN, "MicroK8s", "canonical/microk8s", layouts.microk8s, files={MICROK8S: "", **running("2.1")}),
    variant(K0S, "k0s with containerd 2.3", "k0sproject/k0s", layouts.ubuntu, strategy=CDI, has_dra=True,
            files=K0S.files | {"proc/700/version": "2.3", "run/k0s/containerd-cri.toml": containerd(3),
                               "etc/k0s/containerd.toml": 'version = 3\nimports = ["/run/k0s/containerd-cri.toml"]\n'}),
    variant(PLAIN, "kind with nvkind", "NVIDIA/nvkind", layouts.nvkind, strategy=CDI,
            files=NEW | TOOLKIT | {CONFIG: containerd(3, nvidia="/usr/bin")}),

    # Its NVML opens libdxcore.so by name, which ndp's container lacks.
    variant(KINDS["WSL with k3s"], "WSL with its NVML in the cache",
            "microsoft/WSL, config.cpp; NVIDIA/nvidia-container-toolkit, 1739", layouts.wsl_2, profile="wsl-nvml",
            can_start_nvml=False),
    variant(KINDS["Jetson with k3s"], "JetPack 6", JETPACK, layouts.jetpack, profile="orin"),
    variant(KINDS["Jetson with k3s"], "JetPack 7", JETPACK, layouts.jetpack, profile="thor"),
]}
