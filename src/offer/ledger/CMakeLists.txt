ndp_library(NAME ledger
  SRCS describe.cc device_conditions.cc evictions.cc ledger.cc
  HDRS describe.h device_conditions.h evictions.h ledger.h
  DEPS base report config resources mps
  TESTS ledger_test.cc)
