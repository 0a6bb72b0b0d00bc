nodeSelector: {ndp-simulator: "true", nvidia.com/gpu.present: "true"}
nvidiaDriverRoot: /var/lib/ndp-sim/root
deviceListStrategy: driver-mounts
devicePlugin:
  env:
    HOST_ROOT: /driver-root  # /proc and /sys are simulated too
