ndp_library(NAME deviceplugin
  SRCS allocate.cc container_edits.cc device_plugin.cc device_plugin_report.cc grpc_runtime.cc
       kubelet_client.cc
       listed_ids.cc peers.cc plugin_server.cc queue.cc registration.cc resource_server.cc
       resource_view.cc pod_resources_socket.cc stored_answers.cc
  HDRS allocate.h container_edits.h device_plugin.h grpc_runtime.h kubelet_client.h list_stream.h
       listed_ids.h peers.h plugin_server.h queue.h registration.h resource_server.h
       resource_view.h pod_resources_socket.h stored_answers.h
  DEPS base os doc instances report config nvml inventory driver resources cdi ledger frontend
  LINK ndp_proto
  TESTS allocate_test.cc device_plugin_test.cc kubelet_client_test.cc list_stream_test.cc
        listed_ids_test.cc registration_test.cc resource_server_test.cc resource_view_test.cc
        pod_resources_socket_test.cc
  TEST_DEPS mps sim_kubelet)
