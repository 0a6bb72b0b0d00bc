"""Reads the output of `nvidia-smi -q`, as text or XML, for the simulator."""

from __future__ import annotations

import re
from typing import Any
from xml.etree import ElementTree

# A dump has no compute capability. These are those of each architecture's first chip.
ARCHITECTURES = {
    "Pascal": (4, "6.0"),
    "Volta": (5, "7.0"),
    "Turing": (6, "7.5"),
    "Ampere": (7, "8.0"),
    "Ada Lovelace": (8, "8.9"),
    "Hopper": (9, "9.0"),
    "Blackwell": (10, "10.0"),
}
BRANDS = {
    "Quadro": 1,
    "Tesla": 2,
    "GeForce": 5,
    "Titan": 6,
    "NVIDIA RTX Virtual Workstation": 10,
    "NVIDIA RTX": 13,
    "NVIDIA": 14,
}
MIG_TABLES = {"NVIDIA A100-SXM4-80GB": "a100-80", "NVIDIA H100 80GB HBM3": "h100", "NVIDIA H200": "h200"}
CLOCK_REASONS = {
    "idle": 0x1,
    "applications_clocks_setting": 0x2,
    "sw_power_cap": 0x4,
    "hw_slowdown": 0x8,
    "sync_boost": 0x10,
    "sw_thermal_slowdown": 0x20,
    "hw_thermal_slowdown": 0x40,
    "hw_power_brake_slowdown": 0x80,
}
FABRIC_FLAGS = ("bandwidth", "route_recovery_in_progress", "route_unhealthy", "access_timeout_recovery")
WORDS = {
    "no": 0,
    "yes": 1,
    "disabled": 0,
    "enabled": 1,
    "none": 0,
    "default": 0,
    "success": 0,
    "not active": 0,
    "active": 1,
    "unlicensed": 0,
    "licensed": 1,
    "completed": 3,
    "full": 2,
    "false": 2,
    "true": 1,
}


class Gpu:
    """The values of one GPU by their paths. Those of a text look like "/fb_memory_usage/total" too."""

    def __init__(self) -> None:
        self.values: list[tuple[str, str]] = []

    def all(self, path: str) -> list[str]:
        return [value for name, value in self.values if re.fullmatch(path, name)]

    def text(self, path: str) -> str:
        return next(iter(self.all(path)), "N/A")

    def number(self, path: str) -> int:
        """-1 is "not supported", as for the simulator. Words that we do not know are an error."""
        text = self.text(path)
        if text == "N/A":
            return -1
        digits = re.match(r"-?\d+", text)
        return int(digits[0]) if digits else WORDS[text.split(" (")[0].lower()]

    @property
    def busy(self) -> bool:
        """A compute process runs. A dump from a container lists no processes."""
        kinds = self.all("/processes/.*type")
        return "C" in kinds if kinds else self.number("/fb_memory_usage/used") > 1000

    @property
    def mig_sizes(self) -> list[int]:
        return [int(each.split()[0]) for each in self.all("/mig_device.*fb_memory_usage/total")]

    def profile(self) -> dict[str, Any]:
        name = self.text("/product_name")
        architecture, capability = ARCHITECTURES.get(self.text("/product_architecture"), ARCHITECTURES["Pascal"])
        entry = {
            "name": name,
            "memoryMiB": self.number("/fb_memory_usage/total"),
            "architecture": architecture,
            "computeCapability": capability,
            "brand": BRANDS[self.text("/product_brand")],
            "pciId": int(self.text("/pci/(pci_)?device_id").replace("[REDACTED]", "220010DE"), 16),
            "pci": [self.text("/pci/(pci_)?bus_id").replace("[REDACTED]", "01:00")],
            "addressingMode": {"HMM": 1, "ATS": 2}.get(self.text("/addressing_mode"), 0),
        }
        return entry | ({"mig": MIG_TABLES[name]} if self.mig_sizes else {})

    def settings(self) -> list[str]:
        """Options for `ndp-sim set`."""
        uncorrected = [
            int(each)
            for each in self.all("/ecc_errors/volatile/(.*uncorrectable.*|double_bit/total)")
            if each.isdigit()
        ]
        has_reserved = self.number("/fb_memory_usage/reserved") >= 0
        options = {
            "memory-used": self.number("/fb_memory_usage/used") if has_reserved else -1,
            "load": self.number("/utilization/gpu(_util)?"),
            "power": self.number("/(gpu_)?power_readings/(average_)?power_draw"),
            "power-limit": self.number("/(gpu_)?power_readings/(enforced|current)_power_limit"),
            "max-power-limit": self.number("/(gpu_)?power_readings/max_power_limit"),
            "sm-clock": self.number("/clocks/sm(_clock)?"),
            "max-sm-clock": self.number("/max_clocks/sm(_clock)?"),
            "temperature": self.number("/temperature/gpu_(current_)?temp"),
            "threshold": self.number("/temperature/gpu_(temp_max_threshold|shutdown_temp)"),
            "clock-reasons": sum(
                bit
                for name, bit in CLOCK_REASONS.items()
                if self.number(f"/clocks_[a-z]+_reasons/(.*[/_])?{name}") == 1
            ),
            "ecc-uncorrected": sum(uncorrected) if uncorrected else -1,
            "sram-threshold": self.number("/ecc_errors/aggregate/sram_threshold_exceeded"),
            "unrepairable": self.number("/ecc_errors/unrepairable_memory"),
            "remap-pending": self.number("/remapped_rows/(remapped_row_)?pending"),
            "remap-failure": self.number("/remapped_rows/(remapped_row_failure|remapping_failure_occurred)"),
            "retired-pending": self.number("/retired_pages/pending_(retirement|page_blacklist)"),
            "recovery-action": self.number("/gpu_recovery_action"),
            "compute-mode": {0: "default"}[self.number("/compute_mode")],
            "display": self.number("/display_active"),
            "vgpu-license": self.number("/.*/license_status"),
            "pcie-lanes": self.number("/pci/.*link_widths?/current(_link_width)?"),
            "pcie-generation": self.number("/pci/.*/(current_link_gen|pcie_generation/current)"),
            "fabric": {-1: "not-supported", 3: "completed"}[self.number("/fabric/state")],
            "fabric-status": max(self.number("/fabric/status"), 0),
            "fabric-health": sum(
                max(self.number(f"/fabric/health/{name}"), 0) << 2 * i for i, name in enumerate(FABRIC_FLAGS)
            ),
        }
        return [f"--{name}={value}" for name, value in options.items()]


def from_xml(text: str) -> list[Gpu]:
    def walk(element: ElementTree.Element, path: str, gpu: Gpu) -> Gpu:
        for child in element:
            gpu.values.append((f"{path}/{child.tag}", (child.text or "").strip()))
            walk(child, f"{path}/{child.tag}", gpu)
        return gpu

    return [walk(each, "", Gpu()) for each in ElementTree.fromstring(text).findall("gpu")]


def from_text(text: str) -> list[Gpu]:
    gpus = []
    for block in re.split(r"^GPU [0-9A-F]{8}:.*$", text, flags=re.MULTILINE)[1:]:
        gpus.append(Gpu())
        path: list[str] = []
        for line in filter(str.strip, block.splitlines()):
            name, _, value = line.partition(" : ")
            depth = (len(line) - len(line.lstrip())) // 4
            path[max(depth - 1, 0) :] = [re.sub(r"\W+", "_", name.strip().lower())]
            gpus[-1].values.append(("/" + "/".join(path), value.strip()))
    return gpus


def read(text: str) -> list[list[Gpu]]:
    """The GPUs at each moment that the file has."""
    if "<nvidia_smi_log>" in text:
        return [from_xml(text)]
    return [from_text(each) for each in text.split("NVSMI LOG")[1:]]
