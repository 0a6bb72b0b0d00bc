ndp_library(NAME instances
  SRCS instances.cc kubelet_roots.cc socket_name.cc
  HDRS instances.h kubelet_roots.h socket_name.h
  DEPS base os
  TESTS instances_test.cc kubelet_roots_test.cc socket_name_test.cc)
