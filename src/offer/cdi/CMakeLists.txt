ndp_library(NAME cdi HOT
  SRCS build.cc cdi_files.cc container_runtime.cc cuda_compat.cc cuda_links.cc delivery.cc device_nodes.cc devices.cc discovery.cc driver_access.cc
       driver_files.cc driver_mounts.cc generate.cc hook_program.cc layout.cc libraries.cc memory_limits.cc
       lost_gpu.cc node_facts.cc persistence_daemon.cc options.cc spec.cc tegra.cc toml.cc uvm_probe.cc wsl.cc
  HDRS build.h cdi_files.h container_runtime.h cuda_compat.h cuda_links.h delivery.h device_nodes.h devices.h discovery.h driver_access.h
       driver_files.h driver_mounts.h generate.h hook_program.h layout.h libraries.h memory_limits.h
       lost_gpu.h node_facts.h persistence_daemon.h options.h spec.h tegra.h toml.h uvm_probe.h wsl.h
  DEPS base os doc config nvml inventory driver resources
  LINK ndp_toml
  TESTS build_test.cc cdi_files_test.cc delivery_test.cc device_nodes_test.cc driver_access_test.cc golden_test.cc
        layout_test.cc libraries_test.cc container_runtime_test.cc spec_test.cc tegra_test.cc lost_gpu_test.cc)
# toml++ is large, and no other file needs it.
set_source_files_properties(toml.cc PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
if(TARGET cdi_test)
  set_source_files_properties(golden_test.cc PROPERTIES
    COMPILE_DEFINITIONS NDP_SOURCE_DIR="${CMAKE_SOURCE_DIR}")
endif()
