# The kubelet stand-in of ndp-sim. Unit tests of plugins use it too.
ndp_library(NAME sim_kubelet
  SRCS commands.cc kubelet.cc listener.cc pod_files.cc
  HDRS commands.h json.h kubelet.h listener.h plugin_connection.h pod_files.h
  DEPS base os doc
  LINK ndp_proto ndp_grpc
  TESTS kubelet_test.cc)
