"""The parts of a node that are unavailable for a while."""

from __future__ import annotations

from collections.abc import Callable


class Outages(dict[str, tuple[float, Callable[[], object]]]):
    """When and how each outage ends, by its name. The node does not count as settled while there is one."""

    def __init__(self, now: Callable[[], float], note: Callable[[str], None]) -> None:
        super().__init__()
        self.now, self.note = now, note

    def begin(self, name: str, seconds: int | str, end: Callable[[], object] = lambda: None) -> None:
        self[name] = self.now() + int(seconds), end

    def end_due(self) -> None:
        for name in list(self):
            if name in self and self[name][0] <= self.now():
                self.note(f"  end of {name}")
                self.pop(name)[1]()
