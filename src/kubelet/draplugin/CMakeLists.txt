ndp_library(NAME draplugin
  SRCS agent_link.cc api_gate.cc claim_specs.cc claim_store.cc dra_plugin.cc preparer.cc server.cc
    share_watch.cc
  HDRS agent_link.h api_gate.h claim_specs.h claim_store.h dra_plugin.h preparer.h server.h
    share_watch.h
  DEPS base os doc instances store report config inventory resources cdi ledger dra frontend
    deviceplugin
  LINK ndp_proto
  APART server.cc)
