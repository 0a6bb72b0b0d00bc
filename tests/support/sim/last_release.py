"""The programs of NDP_LAST_RELEASE, a checkout in which `make build` has run."""

import contextlib
import os
import pathlib

import pytest

LAST_RELEASE = os.environ.get("NDP_LAST_RELEASE")
with_last_release = pytest.mark.last_release


@contextlib.contextmanager
def last_release(modules=("sim.node", "sim.mps")):
    """The programs that these modules of `support` start meanwhile are those of the last release."""
    with pytest.MonkeyPatch.context() as patch:
        for module in modules:
            patch.setattr(f"support.{module}.BIN", pathlib.Path(LAST_RELEASE, "build/release/bin"))
        yield
