ndp_library(NAME holders
  SRCS claim_files.cc claim_store.cc pod_devices_reader.cc pod_resources_socket.cc
  HDRS claim_files.h claim_store.h holders.h pod_devices_reader.h pod_resources_socket.h
  DEPS base os doc instances store report config nvml inventory resources ledger dra rpc
  TESTS pod_devices_reader_test.cc pod_resources_socket_test.cc)
