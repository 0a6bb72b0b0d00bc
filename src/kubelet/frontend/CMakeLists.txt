ndp_library(NAME frontend
  HDRS front_end.h
  DEPS base report config inventory resources cdi ledger)
