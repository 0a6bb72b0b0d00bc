# Alerts about ndp, for Prometheus. docs/monitoring.md says what to do about each.
groups:
- name: ndp
  rules:
  - alert: NdpDown
    # The chart's PodMonitor sets this label. Without it, select the job that scrapes ndp.
    expr: up{app="ndp"} == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "ndp does not answer on {{ or $labels.node $labels.instance }}"
      description: "Read the log of the node's ndp pod, with --previous if it has restarted."
  - alert: NdpDevicesUnhealthy
    expr: ndp_devices - ndp_devices_healthy > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $value }} devices of {{ $labels.resource }} are Unhealthy on {{ or $labels.node $labels.instance }}"
      description: "Run `ndp status` in the node's ndp pod. It says why, and what to do."
  - alert: NdpGpuMissing
    # A GPU that the plugin has never seen is in no resource, so the alert above does not count it.
    expr: ndp_conditions{reason=~"GpuMissing|GpuUnreadable"} > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "the driver of {{ or $labels.node $labels.instance }} does not have the GPU {{ $labels.gpu }}"
      description: "Run `ndp status` in the node's ndp pod, and read the node's kernel log."
  - alert: NdpGpuDegraded
    expr: ndp_gpu_degraded == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "GPU {{ $labels.index }} of {{ or $labels.node $labels.instance }} is degraded, and can slow a whole job down"
      description: "Run `ndp status` in the node's ndp pod. It says why, and what to do."
  - alert: NdpNvSwitchError
    expr: ndp_conditions{reason="NvSwitchError"} > 0
    labels: {severity: warning}
    annotations:
      summary: "an NVSwitch of {{ or $labels.node $labels.instance }} had a fatal error"
      description: "Read the log of nvidia-fabricmanager. Then drain the node and reboot it."
  - alert: NdpNotRegistered
    expr: ndp_registered == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "the kubelet of {{ or $labels.node $labels.instance }} does not have {{ $labels.resource }}, so no pod gets it"
      description: "Check that the kubelet runs. Then run `ndp doctor` in the node's ndp pod."
  - alert: NdpSlicesNotPublished
    expr: ndp_conditions{reason="SlicesNotPublished"} > 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "the scheduler does not learn the GPUs and faults of {{ or $labels.node $labels.instance }}"
      description: "Run `ndp status` in the node's ndp pod, and read the log of its container agent."
  - alert: NdpDriverSilent
    expr: time() - ndp_driver_last_answer_timestamp_seconds > 300 and ndp_driver_released == 0
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "the NVIDIA driver of {{ or $labels.node $labels.instance }} does not answer"
      description: "Run nvidia-smi on the node. If it hangs too, drain the node and reboot it."
  - alert: NdpConfigInvalid
    expr: ndp_conditions{reason="ConfigInvalid"} > 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ or $labels.node $labels.instance }} does not use its configuration, which is invalid or missing"
      description: "`ndp status` in the node's ndp pod shows the error. Correct the file or the node's label."
  - alert: NdpConfigNotInForce
    expr: ndp_conditions{reason=~"MigLayoutRefused|MigModeIgnored|MemoryLimitNotEnforced|NoMemoryShares|DraUnavailable|NoCdiInRuntime"} > 0
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "the API, the MIG setup or the memory limits of {{ or $labels.node $labels.instance }} are not as configured ({{ $labels.reason }})"
      description: "Run `ndp status` in the node's ndp pod. It says why, and what to do."
  - alert: NdpAllocationsRefused
    expr: sum without (resource) (increase(ndp_allocation_errors_total[10m])) > 0 or increase(ndp_prepare_errors_total[10m]) > 0
    labels: {severity: warning}
    annotations:
      summary: "pods on {{ or $labels.node $labels.instance }} were refused their GPUs"
      description: "Find the failed or pending pods of the node, and run `kubectl ndp why NAMESPACE/POD`."
  - alert: NdpReleased
    expr: ndp_driver_released == 1
    for: 1h
    labels: {severity: warning}
    annotations:
      summary: "`ndp release` has kept the driver of {{ or $labels.node $labels.instance }} closed for an hour"
      description: "Run `ndp resume` in the node's ndp pod when the work on the GPUs is done."
