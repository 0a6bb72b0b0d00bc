"""NVIDIA's real NVML, nvidia-smi and nvidia-persistenced above a stand-in for the kernel module."""
