ndp_library(NAME rpc
  SRCS cri_client.cc grpc_runtime.cc kubelet_client.cc queue.cc
  HDRS cri_client.h grpc_runtime.h kubelet_client.h queue.h
  DEPS base os resources cdi
  LINK ndp_abseil ndp_proto
  TESTS kubelet_client_test.cc)
