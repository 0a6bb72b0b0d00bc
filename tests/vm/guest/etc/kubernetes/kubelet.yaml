apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
cgroupDriver: systemd
resolvConf: ""
makeIPTablesUtilChains: false
localStorageCapacityIsolation: false
nodeStatusUpdateFrequency: 3s
runtimeRequestTimeout: 10m
# Otherwise an image that one test has pulled must be pulled again under each other name.
imagePullCredentialsVerificationPolicy: NeverVerify
