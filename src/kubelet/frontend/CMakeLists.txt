ndp_library(NAME frontend
  SRCS container_edits.cc
  HDRS container_edits.h front_end.h
  DEPS base report config inventory resources cdi ledger)
