ndp_library(NAME selftest
  SRCS active_arithmetic.cc active_copies.cc active_kernels.cc active_memory.cc active_plan.cc active_rules.cc
    change.cc checklist.cc child.cc conditions.cc container.cc cuda_session.cc device_checks.cc device_program.cc
    driver_checks.cc gpu_use.cc kernel.cc memory_limit.cc pcie_rate.cc plugin_client.cc plugin_fence.cc selftest.cc
    survey.cc temporary_plugin.cc
  HDRS active_checks.h active_kernels.h active_plan.h active_rules.h change.h checklist.h child.h conditions.h
    container.h cuda_abi.h cuda_session.h device_checks.h device_program.h driver_checks.h gpu_use.h kernel.h
    memory_limit.h pcie_rate.h plugin_client.h plugin_fence.h plugin_status.h selftest.h survey.h temporary_plugin.h
  DEPS base os doc instances store report config args nvml inventory driver health resources labels cdi
    maintenance dra rpc holders status app
  LINK ndp_proto ${CMAKE_DL_LIBS}
  APART plugin_client.cc
  TESTS active_kernels_test.cc active_plan_test.cc active_rules_test.cc memory_limit_test.cc pcie_rate_test.cc
    plugin_fence_test.cc)
