"""A simulated node: real processes of ndp, with stand-ins for the driver, the kubelet and the runtime."""
