# The simulator: the program ndp-sim and the simulated driver library. Lowest layer first.
# Optimising it fully takes longer than it saves in all tests.
add_compile_options($<$<CONFIG:Release>:-Og>)
add_subdirectory(sim_state)
add_subdirectory(sim_machine)
add_subdirectory(sim_nvml)
add_subdirectory(sim_replay)
add_subdirectory(sim_cuda)
add_subdirectory(sim_uvm)
add_subdirectory(sim_mps)
add_subdirectory(sim_kubelet)
add_subdirectory(sim_cmd)
