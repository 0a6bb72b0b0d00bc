ndp_library(NAME draplugin
  SRCS agent_link.cc claim_checker.cc claim_specs.cc dra_plugin.cc preparer.cc server.cc
    share_watch.cc slices.cc
  HDRS agent_link.h claim_checker.h claim_specs.h dra_plugin.h duties.h preparer.h server.h
    share_watch.h slices.h
  DEPS base os doc instances store report config inventory resources mps cdi ledger dra rpc holders
  LINK ndp_proto
  TESTS draplugin_test.cc
  APART server.cc)
