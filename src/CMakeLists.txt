foreach(module lib/base lib/os lib/doc shared/instances shared/store shared/report shared/config shared/args gpu/nvml gpu/record gpu/inventory gpu/driver gpu/health offer/resources offer/labels offer/mps offer/cdi offer/ledger offer/maintenance kubelet/dra kubelet/frontend kubelet/deviceplugin kubelet/draplugin cluster/kube cluster/agent cluster/kubectl cluster/ndp_kube node/status node/compat node/app node/selftest node/cli)
  add_subdirectory(${module})
endforeach()
