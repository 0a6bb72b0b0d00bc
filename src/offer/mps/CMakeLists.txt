ndp_library(NAME mps
  SRCS client.cc client_processes.cc commands.cc compute_mode.cc control_log.cc daemon.cc driver_turn.cc
       holders_file.cc programs.cc spec.cc status_files.cc supervisor.cc
  HDRS client.h client_processes.h commands.h compute_mode.h control_log.h daemon.h driver_turn.h
       holders_file.h programs.h spec.h status_files.h supervisor.h
  DEPS base os doc store config nvml inventory driver health resources
  TESTS client_processes_test.cc commands_test.cc compute_mode_test.cc daemon_test.cc
        holders_file_test.cc spec_test.cc status_files_test.cc supervisor_test.cc
  TEST_DEPS sim_machine)
if(TARGET mps_test)
  add_dependencies(mps_test sim_nvml sim_cuda sim_mps)
endif()
