"""The simulated node, for the soak tests."""

from support.sim.node import node

__all__ = ["node"]
