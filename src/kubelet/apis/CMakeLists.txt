ndp_library(NAME apis
  SRCS api_gate.cc apis.cc
  HDRS api_gate.h apis.h
  DEPS base os instances report config inventory resources cdi ledger dra holders deviceplugin
    draplugin)
