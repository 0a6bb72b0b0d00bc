ndp_library(NAME dra
  SRCS api_choice.cc claims.cc devices.cc gate_step.cc mps_claims.cc retained_devices.cc shares.cc
    sole_claims.cc state.cc
  HDRS api_choice.h claims.h devices.h gate_step.h mps_claims.h retained_devices.h shares.h
    sole_claims.h state.h
  DEPS base doc report config nvml inventory resources mps cdi ledger
  TESTS sole_claims_test.cc dra_test.cc gate_step_test.cc mps_claims_test.cc shares_test.cc)
