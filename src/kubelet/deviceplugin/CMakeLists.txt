ndp_library(NAME deviceplugin
  SRCS allocate.cc container_edits.cc device_plugin.cc device_plugin_report.cc
       listed_ids.cc peers.cc plugin_server.cc registration.cc resource_server.cc
       resource_view.cc stored_answers.cc
  HDRS allocate.h container_edits.h device_plugin.h list_stream.h
       listed_ids.h peers.h plugin_server.h registration.h resource_server.h
       resource_view.h stored_answers.h
  DEPS base os doc instances report config nvml inventory driver resources mps cdi ledger rpc holders
  LINK ndp_proto
  TESTS allocate_test.cc device_plugin_test.cc list_stream_test.cc
        listed_ids_test.cc registration_test.cc resource_server_test.cc resource_view_test.cc
  TEST_DEPS sim_kubelet)
