ndp_library(NAME sim_cmd
  SRCS cuda_command.cc demo.cc kubelet_commands.cc machine_commands.cc nvidia_smi.cc
  HDRS commands.h kubelet_directory.h
  DEPS base os doc sim_state sim_machine sim_kubelet
  LINK ndp_proto ndp_grpc)

add_executable(ndp-sim main.cc)
target_link_libraries(ndp-sim PRIVATE ndp::sim_cmd ndp_proto ndp_runtime)
target_compile_definitions(ndp-sim PRIVATE NDP_VERSION="${PROJECT_VERSION}")
# It installs the library and the program that are beside it.
add_dependencies(ndp-sim sim_nvml sim_replay sim_cuda sim_uvm sim_mps)
install(TARGETS ndp-sim RUNTIME DESTINATION bin)
