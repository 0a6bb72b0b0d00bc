ndp_library(NAME frontend LAYER 10
  SRCS container_edits.cc
  HDRS container_edits.h front_end.h
  DEPS base report config inventory resources cdi ledger)
