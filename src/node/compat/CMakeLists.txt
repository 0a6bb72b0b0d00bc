# What release b98f13e offered and today's design does not need. docs/reference/stability.md lists it.
ndp_library(NAME compat
  SRCS cdi_check.cc commands.cc fences.cc fences_file.cc views.cc
  HDRS cdi_check.h commands.h fences.h fences_file.h views.h
  DEPS base os doc store report config args nvml inventory health cdi
  LINK ndp_abseil
  TESTS fences_test.cc)
