ndp_library(NAME ledger
  SRCS describe.cc device_conditions.cc evictions.cc ledger.cc young_claims.cc
  HDRS describe.h device_conditions.h evictions.h ledger.h young_claims.h
  DEPS base report config resources mps
  TESTS device_conditions_test.cc evictions_test.cc ledger_test.cc young_claims_test.cc)
