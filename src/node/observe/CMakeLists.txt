# It must not use the modules that talk to the kubelet, write CDI files or change GPUs.
ndp_library(NAME observe
  SRCS history.cc history_client.cc observation.cc observer.cc
  HDRS history.h history_client.h observation.h observer.h
  DEPS base os doc report config nvml inventory driver health resources mps ledger status
  TESTS history_test.cc observation_test.cc)
