ndp_library(NAME selftest
  SRCS change.cc checklist.cc child.cc conditions.cc container.cc device_checks.cc driver_checks.cc gpu_use.cc
    kernel.cc plugin_client.cc selftest.cc survey.cc temporary_plugin.cc
  HDRS change.h checklist.h child.h conditions.h container.h cuda_abi.h device_checks.h driver_checks.h gpu_use.h
    kernel.h plugin_client.h plugin_status.h selftest.h survey.h temporary_plugin.h
  DEPS base os doc instances store report config args nvml inventory driver health resources labels cdi
    maintenance dra rpc holders status app
  LINK ndp_proto ${CMAKE_DL_LIBS}
  APART plugin_client.cc)
