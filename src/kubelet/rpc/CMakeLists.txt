ndp_library(NAME rpc
  SRCS grpc_runtime.cc kubelet_client.cc queue.cc
  HDRS grpc_runtime.h kubelet_client.h queue.h
  DEPS base os resources
  LINK ndp_abseil ndp_proto
  TESTS kubelet_client_test.cc)
