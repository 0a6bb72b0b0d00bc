"""What the kernel and MPS logged on an H200 with driver 580 (tests/logs)."""

import os
import re
import socket

import pytest

from support import ROOT
from support.sim.mps import Mps
from support.sim.node import GPU, LIMIT_S, eventually, logged, quick

LOGS = ROOT / "tests/logs"
# A wild write, a trap and a misaligned address. The last one has three records.
XIDS = [31, 43, 13]
# Another error of an application. When it is counted, so is everything before it.
LAST_XID = 45
LINES_FOR_A_CLIENT = 15


def kernel_records(node, before=(), after=()):
    """Converts the output of `dmesg --raw` to the format of /dev/kmsg, and moves the GPU to the node's address."""
    real = re.findall(r"<(\d)>\[ *([\d.]+)\] (.*)", (LOGS / "kernel-580.log").read_text())
    assert len(real) == 10
    records = [*(("4", "0.1", f"NVRM: Xid (PCI:0000:00:06): {xid}, a") for xid in before), *real,
               *(("4", "200", f"NVRM: Xid (PCI:0000:00:06): {xid}, a") for xid in after)]
    address = node.gpus()[0]["pci"].removesuffix(".0")
    return [f"{priority},{number},{round(float(seconds) * 1e6)},-;{text.replace('0000:00:06', address)}\n"
            for number, (priority, seconds, text) in enumerate(records, 1)]


@pytest.mark.parametrize("order", ["records", "records, then events", "events, then records"])
def test_each_error_of_an_application_counts_once_and_leaves_the_gpu_healthy(node, order):
    node.up("dgx-h100", "--gpus", "1")
    log = node.root / "dev/kmsg"
    log.unlink()
    os.mkfifo(log)  # like the device, it wakes the plugin for each record
    with log.open("r+b", buffering=0) as kernel:
        node.start_kubelet()
        plugin = node.start_plugin(config=quick())
        node.wait_for(allocatable=1)
        node.await_events()
        eventually(lambda: plugin.metric("ndp_kernel_log_up"), "the log is open")
        for source, last in zip(order.split(", then "), [LAST_XID, 68], strict=False):
            if source == "records":
                for record in kernel_records(node, after=[last]):
                    kernel.write(record.encode())
            else:
                for xid in [*XIDS, last]:
                    node.xid(0, xid)
            eventually(lambda last=last: plugin.metric("ndp_xid_events_total", xid=str(last)), "all is counted")
        assert [plugin.metric("ndp_xid_events_total", xid=str(xid)) for xid in XIDS] == [1, 1, 1]
        assert not plugin.conditions() and not node.unhealthy()


def test_the_record_of_the_drivers_start_ends_earlier_faults(node):
    node.up("dgx-h100", "--gpus", "1")
    node.sim("set --recovery-action -1")
    (node.root / "dev/kmsg").write_text("".join(kernel_records(node, before=[48], after=[95])))
    node.start_kubelet()
    plugin = node.start_plugin(config=quick())
    plugin.until_unhealthy(node.uuid(0), "Xid95")
    assert [each["reason"] for each in plugin.conditions()] == ["Xid95"]


def mps_lines(log, level="[DI]"):
    return re.findall(rf'(?m) {level} MPS log \S+ line="?(.*?)"?$', log)


def without_particulars(lines):
    """Without numbers, paths and the GPU's name."""
    return [re.sub(r"/\S+|NVIDIA [^()]*|GPU-[\w-]+|0x\w+|-?\d+", "", line) for line in lines]


REAL = mps_lines((LOGS / "mps-580.log").read_text())


@pytest.fixture
def mps(node):
    node.up("dgx-h100", "--gpus", "1")
    made = Mps(node)
    yield made
    made.close()


def serve(mps, **options):
    plugin = mps.start_plugin(quick() | {"sharing": {"mps": {"resources": [{"name": GPU, "replicas": 4}]}}}, capacity=4)
    mps.start(**options)
    mps.node.wait_for(allocatable=4)
    return plugin


def until_logged(mps, text):
    return eventually(lambda: text in (log := mps.log_path.read_text()) and log, f"the log has '{text}'")


def test_the_log_of_mps_has_no_fault_and_its_clients_are_only_in_the_debug_log(mps):
    plugin = serve(mps)
    before = len(mps.log_path.read_text())
    for line in REAL:
        mps.log_as_server(line)
    log = until_logged(mps, "Exit with status 0")[before:]
    assert mps_lines(log) == REAL and len(log.splitlines()) == len(REAL), "ndp has nothing to add"
    assert len(mps_lines(log, "D")) == 5 * LINES_FOR_A_CLIENT
    assert [line for line in mps_lines(log, "I") if re.search("(?i)client|failed", line)] == [
        "Waiting for current clients to finish"]
    assert not plugin.conditions("Mps")


def test_the_default_log_has_a_clients_fault_but_not_its_start(mps):
    serve(mps, verbosity=2)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect(str(mps.pipe / "control"))
        client.sendall(b"client 4711\n")
        eventually(lambda: mps.ask(f"get_client_list {mps.ask('get_server_list')}") == "4711", "it is a client")
        mps.log_as_server(fault := "Client process 4711 encountered a fatal GPU error.")
        assert [line for line in mps_lines(until_logged(mps, fault)) if "4711" in line] == [fault]


def test_no_file_in_shared_memory_matters_to_a_server_with_anonymous_memory(mps):
    plugin = serve(mps)
    shared = mps.root / "shm"
    shared.mkdir()
    server = int(mps.control()) + 1
    file = shared / f"mps.shm.0.{server}"
    file.touch()
    with mps.client():
        until_logged(mps, f"Created anonymous shared memory region {file.name}")
        file.unlink()
        shared.rmdir()
        for _ in range(2):  # a whole poll, which corrects the limit
            mps.ask("set_default_device_pinned_mem_limit 0 1G")
            eventually(lambda: mps.ask("get_default_device_pinned_mem_limit 0") == "19G", "ndp polls", pause=0.1)
        assert not plugin.conditions(blocks=True) and mps.ask("get_server_list") == str(server)
    assert not logged(mps.log_path.read_text(), reason="MpsNotReady")


def test_the_simulator_logs_what_the_real_programs_do(mps):
    serve(mps)
    for count in range(1, 6):
        with mps.client():
            pass
        eventually(lambda count=count: mps.log_path.read_text().count(" disconnected") == count, "the client has left")
    mps.process.terminate()
    assert mps.process.wait(LIMIT_S) == 0
    assert without_particulars(mps_lines(mps.log_path.read_text())) == without_particulars(REAL)
