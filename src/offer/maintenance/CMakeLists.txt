ndp_library(NAME maintenance
  SRCS
    mig_layouts.cc mig_placement.cc mig_plan.cc mig_step.cc monitors.cc reset_steps.cc resets.cc rounds.cc step.cc
    gpu_programs.cc maintenance.cc mig_files.cc node_tools.cc reset_file.cc reset_programs.cc round_files.cc
  HDRS
    facts.h gpu_tools.h
    mig_layouts.h mig_placement.h mig_plan.h mig_step.h monitors.h reset_steps.h resets.h rounds.h step.h
    gpu_programs.h maintenance.h mig_files.h node_tools.h reset_file.h reset_programs.h round_files.h
  TESTS
    files_test.cc mig_layouts_test.cc mig_placement_test.cc mig_plan_test.cc mig_step_test.cc monitors_test.cc
    reset_steps_test.cc resets_test.cc rounds_test.cc step_test.cc threads_test.cc
  DEPS base os doc store instances report config nvml inventory driver health resources mps cdi ledger)
