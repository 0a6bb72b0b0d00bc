# The simulator: the program ndp-sim and the simulated driver library. Lowest layer first.
# Optimising it fully takes longer than it saves in all tests.
if(CMAKE_BUILD_TYPE STREQUAL "Release")
  add_compile_options(-Og)
  # GCC refuses headers that were precompiled with -O2.
  ndp_precompile(ndp_sim_pch)
endif()
add_subdirectory(sim_state)
add_subdirectory(sim_machine)
add_subdirectory(sim_nvml)
add_subdirectory(sim_replay)
add_subdirectory(sim_cuda)
add_subdirectory(sim_uvm)
add_subdirectory(sim_mps)
add_subdirectory(sim_kubelet)
add_subdirectory(sim_cmd)
