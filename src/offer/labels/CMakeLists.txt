ndp_library(NAME labels
  SRCS labels.cc vgpu.cc without_nvml.cc
  HDRS labels.h vgpu.h without_nvml.h
  DEPS base os config nvml inventory resources
  TESTS labels_test.cc vgpu_test.cc)
