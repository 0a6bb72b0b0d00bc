prometheusRule:
  enabled: true
  labels: {release: kube-prometheus-stack}
  overrides:
    NdpDevicesUnhealthy:
      labels:
        # A fenced or waiting GPU stays a warning. Every other reason is critical.
        severity: >-
          {{ if match "^(Fenced|HeldByPod|MigChangePending|ResetWaits|ApiChanging|StaleClaim|OutdatedAllocation|IndicesChanging)$"
          $labels.reason }}warning{{ else }}critical{{ end }}
    NdpGpuMissing:
      labels: {severity: critical}
