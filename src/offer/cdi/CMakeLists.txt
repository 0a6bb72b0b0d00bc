ndp_library(NAME cdi
  SRCS build.cc cdi_files.cc cuda_links.cc device_nodes.cc devices.cc discovery.cc driver_access.cc
       driver_files.cc driver_mounts.cc generate.cc hook_program.cc libraries.cc memory_limits.cc
       options.cc spec.cc tegra.cc wsl.cc
  HDRS build.h cdi_files.h cuda_links.h device_nodes.h devices.h discovery.h driver_access.h
       driver_files.h driver_mounts.h generate.h hook_program.h libraries.h memory_limits.h
       options.h spec.h tegra.h wsl.h
  DEPS base os doc config nvml inventory driver resources
  TESTS build_test.cc cdi_files_test.cc device_nodes_test.cc driver_access_test.cc golden_test.cc
        libraries_test.cc spec_test.cc tegra_test.cc)
if(TARGET cdi_test)
  set_source_files_properties(golden_test.cc PROPERTIES
    COMPILE_DEFINITIONS NDP_SOURCE_DIR="${CMAKE_SOURCE_DIR}")
endif()
