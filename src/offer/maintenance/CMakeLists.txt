# The model has no threads, and ThreadSanitizer would make it very slow.
if(NOT NDP_SANITIZE STREQUAL thread)
  set(model_test model_apis.cc model_checks.cc model_gpu.h model_node.cc model_node.h model_test.cc)
endif()

ndp_library(NAME maintenance LAYER 10 COLD
  SRCS
    mig_layouts.cc mig_placement.cc mig_plan.cc mig_step.cc reset_steps.cc resets.cc rounds.cc step.cc
    maintenance.cc mig_files.cc node_tools.cc reset_file.cc reset_programs.cc round_files.cc
  HDRS
    facts.h gpu_tools.h
    mig_layouts.h mig_placement.h mig_plan.h mig_step.h reset_steps.h resets.h rounds.h step.h
    maintenance.h mig_files.h node_tools.h reset_file.h reset_programs.h round_files.h
  TESTS mig_placement_test.cc threads_test.cc ${model_test}
  TEST_DEPS dra
  DEPS base os doc store instances report config nvml inventory health resources mps ledger)

# With the shipped code, which runs ten times as many sequences. `make release-test` runs it.
if(NDP_BENCH)
  add_executable(model_test ${model_test})
  ndp_unity(model_test)
  target_compile_options(model_test PRIVATE -O1)
  target_include_directories(model_test PRIVATE ${CMAKE_SOURCE_DIR})
  target_link_libraries(model_test PRIVATE ndp::maintenance ndp::dra ndp_options GTest::gtest_main)
endif()
