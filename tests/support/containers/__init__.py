"""A real kubelet and real containers on a simulated machine."""
