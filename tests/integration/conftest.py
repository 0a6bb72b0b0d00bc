"""Fixtures of the integration tests."""

from support.sim.node import node

__all__ = ["node"]
