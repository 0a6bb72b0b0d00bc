"""A real control plane around a node with real containers, with ndp installed from the chart."""
