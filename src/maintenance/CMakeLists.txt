ndp_library(NAME maintenance LAYER 10 COLD
  SRCS
    maintenance.cc
    mig_files.cc
    mig_layouts.cc
    mig_placement.cc
    mig_plan.cc
    mig_record.cc
    mig_step.cc
    round_files.cc
    reset_file.cc reset_programs.cc reset_steps.cc resets.cc
  HDRS
    maintenance.h
    mig_files.h
    mig_layouts.h
    mig_placement.h
    mig_plan.h
    mig_record.h
    mig_step.h
    round_files.h
    reset_file.h reset_programs.h reset_steps.h resets.h
  TESTS mig_placement_test.cc threads_test.cc
  DEPS base os doc store instances report config nvml inventory health resources mps ledger)
