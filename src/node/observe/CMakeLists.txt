# It must not use the modules that talk to the kubelet, write CDI files or change GPUs.
ndp_library(NAME observe
  SRCS observation.cc observer.cc
  HDRS observation.h observer.h
  DEPS base os doc report config nvml inventory health resources mps ledger status
  TESTS observation_test.cc)
