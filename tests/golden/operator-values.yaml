# The main values that `kubectl ndp migrate` prints for the GPU Operator 26.7 with its defaults.
migStrategy: single
deviceListStrategy: cdi-annotations,cdi-cri   # KAI-Scheduler needs the CDI names
cdi:
  nvidiaHookPath: /usr/local/nvidia/toolkit/nvidia-cdi-hook
devicePlugin:
  waitForOperator: true
runtimeClassName: nvidia
securityContext:
  privileged: true
affinity:                                     # any node; the labels below choose
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]
nodeSelector:
  nvidia.com/gpu.deploy.device-plugin: "true"
  nvidia.com/gpu.deploy.client: "true"        # only from 26.7 on
