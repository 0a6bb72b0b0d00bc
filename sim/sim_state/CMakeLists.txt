# Code that ndp-sim and the simulated library share.
ndp_library(NAME sim_state
  SRCS mig.cc state.cc
  HDRS answers.h cuda_faults.h functions.h mig.h pod_state.h state.h uvm.h
  DEPS base os)
