"""Puts GPUs on the simulated PCI bus."""


def put_on_bus(node, address, driver=None, pci_class="0x030200"):
    device = node.root / "sys/bus/pci/devices" / address
    device.mkdir(exist_ok=True)
    (device / "vendor").write_text("0x10de\n")
    (device / "class").write_text(pci_class + "\n")
    (device / "driver").unlink(missing_ok=True)
    if driver:
        (device / "driver").symlink_to(f"../../../bus/pci/drivers/{driver}")
    return device
