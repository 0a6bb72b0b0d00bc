"""Fixtures of the integration tests."""

from support.api.fleet import fleet
from support.sim.node import node

__all__ = ["fleet", "node"]
