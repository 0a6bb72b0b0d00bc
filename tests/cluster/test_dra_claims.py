"""What must hold on a node with kubelet 1.34, which serves only claims.

release_134.py runs the same tests with the control plane of that version.
"""

from support.cluster.dra import dra
from support.cluster.kubelet_134 import Kubelet134Tests, installation

__all__ = ["dra", "installation"]


class TestKubelet134(Kubelet134Tests):
    """With the control plane of 1.37."""
