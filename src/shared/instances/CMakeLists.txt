ndp_library(NAME instances
  SRCS instances.cc socket_name.cc
  HDRS instances.h socket_name.h
  DEPS base os
  TESTS instances_test.cc socket_name_test.cc)
