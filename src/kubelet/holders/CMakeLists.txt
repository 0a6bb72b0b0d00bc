ndp_library(NAME holders
  SRCS claim_files.cc claim_step.cc claim_store.cc ended_pods.cc evidence.cc given_shares.cc
    holders.cc node_holders.cc pod_devices_reader.cc pod_resources_socket.cc pod_traces.cc
  HDRS claim_files.h claim_step.h claim_store.h ended_pods.h evidence.h given_shares.h holders.h
    node_holders.h pod_devices_reader.h pod_resources_socket.h pod_traces.h
  DEPS base os doc instances store report config nvml inventory resources mps cdi ledger dra rpc
  TESTS claim_step_test.cc claim_store_test.cc ended_pods_test.cc evidence_test.cc holders_test.cc
    node_holders_test.cc pod_devices_reader_test.cc pod_resources_socket_test.cc)
