prometheusRule:
  enabled: true
  additionalRuleLabels: {team: gpu}
  overrides:
    NdpDevicesUnhealthy:  # a fence and a change that waits for pods stay warnings
      labels:
        severity: '{{ if match "^(Fenced|HeldByPod|MigChangePending)$" $labels.reason }}warning{{ else }}critical{{ end }}'
    NdpGpuMissing: {labels: {severity: critical}}
    NdpDown: {for: 15m}
    NdpReleased: {disabled: true}
