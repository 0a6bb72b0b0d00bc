"""The steps of a history. Each does nothing if it is impossible now, so that any part of a history is a history."""

from __future__ import annotations

import shutil
import time

from support.histories.kubernetes import GRACE
from support.histories.machine import Gpu
from support.histories.plan import SHAPES, fits_no_device
from support.histories.pods import Device, Pod
from support.histories.world import World
from support.sim.released import boot_id


class Steps:
    def __init__(self, w: World) -> None:
        self.w, self.node, self.machine, self.gpus, self.k8s, self.ndp = w, w.node, w.machine, w.gpus, w.k8s, w.ndp
        self.settings, self.outages, self.counts, self.clock, self.now = w.settings, w.outages, w.counts, w.clock, w.now

    # -- pods --
    def start(self, count: str, idle: str = "") -> None:
        if alike := self._free_alike(parts=count == "1"):
            self.k8s.start_pod(alike[: 1 if alike[0].shared else int(count)], busy=not idle)

    def pod(self, shape: str) -> None:
        """With several containers. With DRA, two pods share a claim instead."""
        alike, containers = self._free_alike(parts=False), SHAPES[shape]
        lasting = sum(containers.values()) - containers.get("init", 0)
        if alike and alike[0].name:
            self.start("1")
            self.join()
        elif len(alike) >= max(lasting, *containers.values()):
            self.counts[shape] += 1
            self.k8s.start_pod(alike, True, containers)

    def fill(self) -> None:
        for again in False, True:
            for device in self._free(parts=True):
                if device.part or not again:
                    self.counts["parts"] += device.part
                    self.k8s.start_pod([device], busy=True)

    def end(self, which: str) -> None:
        for pod in self._pods(which) if self.k8s.api.runs else []:
            self.k8s.end_pod(pod)

    def finish(self, which: str) -> None:
        """The pod terminates but is not deleted, like the pod of a completed Job."""
        for pod in self._pods(which):
            self.counts["finished"] += 1
            pod.stays = True
            self.k8s.end_pod(pod)

    def force(self, which: str) -> None:
        for pod in self._pods(which):
            if pod.answer and not pod.joining and self.k8s.takes_pods:
                self.counts["forced"] += 1
                self.k8s.force(pod)
                self.outages.begin("force", GRACE + 3)

    def join(self) -> None:
        """One more pod uses the newest claim."""
        for pod in [pod for pod in self._pods("all") if pod.has_claim and self.k8s.api.runs][-1:]:
            self.counts["joined"] += 1
            self.k8s.join(pod)

    def leave(self) -> None:
        for pod in self._pods("all"):
            if pod.answer and len(pod.members) > 1 and self.k8s.takes_pods:
                self.k8s.leave(pod)

    def restart(self) -> None:
        """The containers of all pods with shares exit, and start again after the kubelet's first backoff."""
        for pod in self.k8s.running():
            self.counts["restarts"] += bool(pod.mps_client)
            pod.leave_mps()
        self.outages.begin("containers", 10)

    # -- the administrator --
    def set(self, *changes: str) -> None:
        # reference/configuration.md: ndp can miss an XID from the seconds before its GPU is excluded.
        hides_drain = self.settings["actions"] == "no" and any(
            f"exclude={self.machine.slot_of(gpu)}" in changes for gpu in self.gpus
            if "drain" in gpu.faults - gpu.noticed)
        wanted = self.settings | dict(each.split("=") for each in changes)
        # reference/configuration.md: ndp refuses a file that would take all devices.
        is_refused = fits_no_device(wanted) and not fits_no_device(self.settings)
        if self.k8s.api.runs and not hides_drain and not is_refused:
            self.settings |= wanted
            self.counts["changes"] += len(changes)
            self.w.configure()

    def fence(self, number: str) -> None:
        self._set_fence(self.gpus[int(number)], True)

    def unfence(self, number: str) -> None:
        self._set_fence(self.gpus[int(number)], False)

    def reset(self, number: str) -> None:
        gpu = self.gpus[int(number)]
        gpu.awaits_reset |= "ndp" not in self.outages
        self._command("reset", gpu.uuid, wait=False)

    def cancel(self, number: str) -> None:
        gpu = self.gpus[int(number)]
        gpu.awaits_reset &= not self._command("reset", gpu.uuid, "--cancel")

    def roll(self, release: str = "") -> None:
        """With maxSurge. `release` is "this" or "last"."""
        if len(self.ndp.pods) == 2 or "ndp" in self.outages or not self.k8s.takes_pods:
            return
        if release:
            self.counts[f"to_{release}_release"] += release != self.settings["release"]
            self.settings["release"] = release
        self.ndp.start_rollout()

    def release(self, seconds: str) -> None:
        def resume() -> None:
            if not self._command("resume"):
                self.outages.begin("release", "2", resume)

        self._command("release")
        self.outages.begin("release", seconds, resume)

    def upgrade(self, seconds: str) -> None:
        """docs/repair.md, "Release the driver"."""
        if self.outages or any(gpu.faults & {"lost", "missing"} for gpu in self.gpus):
            return
        self.end("all")
        self.release(str(int(seconds) + 3))
        self.node.sim("driver gone --files")
        self._power_on_gpus()
        self.k8s.cordoned = True
        self.outages.begin("driver", seconds, lambda: (self.machine.install_next_driver(), self.machine.load_driver()))

    def cure(self) -> None:
        """As gently as possible, because a restart of ndp could hide what is left over."""
        if self.k8s.kubelet.last_admitted in self.k8s.kubelet.rejected:
            self.k8s.kubelet.last_admitted = "a pod without a GPU"  # the next step of PodsUnknown
        for gpu in self.gpus:
            if gpu.fenced:
                self.unfence(str(gpu.number))
        if any(gpu.faults & {"lost", "missing"} or gpu.stalls for gpu in self.gpus):
            self.reboot()
        for gpu in self.gpus:
            if gpu.faults:
                self.reset(str(gpu.number))

    # -- faults --
    def xid(self, number: str, xid: str, text: str = "") -> None:
        if gpu := self._reachable(number):
            self.node.xid(gpu.uuid, int(xid))
            address = gpu.sim["pci"][-12:-2].lower()
            self.machine.kernel_log(f"NVRM: Xid (PCI:{address}): {xid}, pid=1, name=work, {text}")
            gpu.faults |= {xid} & {"48", "119"}
            if xid == "61":
                gpu.suspect_until = max(gpu.suspect_until, self.now() + 30)

    def drain(self, number: str) -> None:
        """A contained memory error that needs a reset. Older drivers say that only in the kernel log."""
        if (gpu := self._reachable(number)) and not gpu.faults:
            if self.settings["actions"] == "yes":
                self.node.sim(f"set --gpu {gpu.uuid} --recovery-action 4")
            self.xid(number, "94", "Contained: SM (0x1). RST: Yes, D-RST: No")
            gpu.faults.add("drain")

    def lose(self, number: str) -> None:
        if gpu := self._reachable(number):
            self.xid(number, "79")
            self.node.sim(f"gpu --gpu {gpu.uuid} --state lost")
            gpu.faults.add("lost")

    def stall(self, number: str, seconds: str = "") -> None:
        """Each call holds the driver's locks for 6 s and fails: for a while, or with XID 119 until a reset."""
        def end() -> None:
            if gpu and gpu.stalls and not gpu.faults & {"lost", "missing"}:
                self.node.sim(f"gpu --gpu {gpu.uuid} --state ok")
                gpu.stalls = False

        if (gpu := self._reachable(number)) and not gpu.stalls:
            self.node.sim(f"set --gpu {gpu.uuid} --timeout-ms 6000")
            self.node.sim(f"gpu --gpu {gpu.uuid} --state times-out")
            gpu.stalls = gpu.has_stalled = True
            self._be_patient("stalls", 300 + 2 * int(seconds or 0), gpu)
            if seconds:
                self.outages.begin(f"stall {number}", seconds, end)
            else:
                self.xid(number, "119")

    def hang(self, seconds: str, how: str = "--hang") -> None:
        self.node.sim(f"function --function all {how}")
        self._be_patient("hangs", 200 + int(seconds), *self.gpus)
        self.outages.begin("hang", seconds, lambda: self.node.sim("function --function all --ok"))

    def slow(self, seconds: str) -> None:
        """The clock that skips waits makes the calls slower still."""
        self.hang(seconds, "--latency 100ms")

    # -- outages --
    def kill(self, seconds: str) -> None:
        self.ndp.kill_plugin(seconds)

    def service(self, seconds: str) -> None:
        """It crashes for a second, or is stopped for longer."""
        self.ndp.stop_service(seconds)

    def kubelet(self, seconds: str) -> None:
        self.k8s.stop_kubelet()
        self.outages.begin("kubelet", seconds, self.k8s.start_kubelet)

    def apiserver(self, seconds: str) -> None:
        if self.k8s.api.runs:
            self.k8s.api.stop()
            self._be_patient("api_outages", int(seconds) + 150)
            self.outages.begin("apiserver", seconds, self.k8s.api.start)

    def wall(self, direction: str, seconds: str) -> None:
        self.counts["clock_steps"] += 1
        self.clock.step(int(seconds) * (-1 if direction == "back" else 1))

    def driver(self, seconds: str) -> None:
        """Reloads the kernel module, which resets the GPUs. No process uses CUDA meanwhile."""
        is_busy = {"driver", "packages", "hang"} & self.outages.keys()
        if not is_busy and not any(gpu.faults & {"lost", "missing"} for gpu in self.gpus):
            self.node.sim("driver gone")
            self._power_on_gpus()
            self.outages.begin("driver", seconds, self.machine.load_driver)

    def packages(self, seconds: str) -> None:
        """An unattended upgrade replaces the libraries under the loaded module, and reboots later."""
        if not {"packages", "driver"} & self.outages.keys():
            self.machine.rename_libraries(self.machine.driver_version, self.machine.next_driver())
            self.outages.begin("packages", seconds, lambda: self.reboot("unpacked"))

    def reboot(self, how: str = "", number: str = "") -> None:
        """docs/reboots.md: without the service, pods of the device plugin fail. Claims are prepared again."""
        folder = self.ndp.pods[-1].folder
        self.ndp.power_off()
        self.k8s.power_off()
        self.k8s.new_lists()
        self.machine.read()
        self.counts[f"reboot_{how}".strip("_")] += 1
        if unpacked := "packages" in self.outages or how == "unpacked":
            self.machine.rename_libraries(self.machine.next_driver(), self.machine.driver_version)
        for name in self.outages.keys() - {"apiserver"}:
            del self.outages[name]
        self.w.ran, self.w.disturbed_at, self.k8s.cordoned = [], 0, False
        if missing := [gpu for gpu in self.gpus if "missing" in gpu.faults]:
            self.machine.add(missing)
        self.node.sim("driver back")
        if unpacked or how == "upgraded":
            self.machine.install_next_driver()
        self.node.sim("boot --order 1,0,2" if how in ("swapped", "renumbered") and len(self.gpus) == 3 else "boot")
        self.node.sim("set --persistence 1")
        self._power_on_gpus()
        if how == "without":
            self.node.sim(f"gpu --gpu {self.gpus[int(number)].uuid} --remove")
            self.gpus[int(number)].faults.add("missing")
        elif how == "replaced":
            self._replace(self.gpus[int(number)])
        elif how == "renumbered" and len(self.gpus) == 3:
            self.machine.swap_addresses()
        elif how == "late":
            self.w.driver_is_late = True
            self.node.sim("driver gone")
            self.outages.begin("driver", number, self.machine.load_driver)
            self.w.disturbed_at = self.now() + int(number)
        for each in self.ndp.mps.root, self.node.root / "run/cdi":
            shutil.rmtree(each)
            each.mkdir()
        self.ndp.start_service(wait=True)
        self.k8s.start_kubelet()
        while not self.k8s.kubelet.knows_pods:
            self.clock.wait(2)
            self.outages.end_due()
            self.k8s.sync(plugin_runs=bool(self.ndp.service))
        self.ndp.start_pod(folder)  # an emptyDir outlasts a reboot
        self.ndp.start_mps()
        if how in ("swapped", "renumbered"):
            self._await_stored_gpus()

    # -- their parts --
    def _await_stored_gpus(self) -> None:
        """If a GPU is missing after the next boot, the others keep the indices that ndp has last stored."""
        file, deadline = self.node.kubelet_dir / ".ndp-gpus", time.monotonic() + 10
        while time.monotonic() < deadline and not (file.exists() and boot_id(self.node) in file.read_text()):
            time.sleep(0.02)

    def _command(self, *args: str, wait: bool = True) -> bool:
        has_worked = "ndp" not in self.outages and self.ndp.command(*args, wait=wait)
        self.counts[args[args[0] == "health"]] += has_worked
        return has_worked

    def _set_fence(self, gpu: Gpu, wanted: bool, retries: int = 5) -> None:
        """A command that times out, or fails in one instance, can still take effect. So it is repeated."""
        if "ndp" in self.outages:
            return
        self.outages.pop(name := f"fence {gpu.number}", None)
        if self._command("health", *(["fence", gpu.uuid, "--reason=test"] if wanted else ["unfence", gpu.uuid])):
            gpu.fenced, gpu.fence_in_doubt = wanted, False
        elif gpu.fenced != wanted or gpu.fence_in_doubt:
            gpu.fenced = gpu.fence_in_doubt = True
            if retries:
                self.outages.begin(name, 6, lambda: self._set_fence(gpu, wanted, retries - 1))

    def _replace(self, old: Gpu) -> None:
        new = self.machine.replace(old)
        for pod in self.k8s.pods:  # reference/dra.md: a replacement inherits the name of the device
            pod.devices = [each._replace(id=each.id.replace(old.uuid, new.uuid)) if each.name else each
                           for each in pod.devices]

    def _be_patient(self, count: str, seconds: int, *suspects: Gpu) -> None:
        """For the backoffs in the manual."""
        self.counts[count] += 1
        self.w.patient_until = max(self.w.patient_until, self.now() + seconds)
        for gpu in suspects:
            gpu.suspect_until = self.w.patient_until

    def _pods(self, which: str) -> list[Pod]:
        pods = [pod for pod in self.k8s.pods if not (pod.ending or pod.forced_until)]
        if which.isdigit():
            return [pod for pod in pods if any(gpu.number == int(which) for gpu in self.w.gpus_of(pod))]
        return {"oldest": pods[:1], "newest": pods[-1:], "all": pods}[which]

    def _free_alike(self, parts: bool) -> list[Device]:
        free = sorted(self._free(parts), key=lambda each: self.w.parents.get(each.uuid, self.gpus[0]).number)
        return [each for each in free if (each.resource, not each.name) == (free[0].resource, not free[0].name)]

    def _free(self, parts: bool) -> list[Device]:
        return [] if self.k8s.cordoned else self.k8s.free(parts)

    def _reachable(self, number: str) -> Gpu | None:
        gpu = self.gpus[int(number)]
        gone = "driver" in self.outages or gpu.faults & {"lost", "missing"}
        return None if gone or self.w.is_excluded(gpu) else gpu  # ndp does not monitor an excluded GPU

    def _power_on_gpus(self) -> None:
        self.node.sim("clear")
        for pod in self.k8s.pods:
            pod.leave_mps()
        for gpu in self.gpus:
            gpu.faults.clear()
            gpu.exclusive = gpu.stalls = False
