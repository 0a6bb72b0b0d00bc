# A test of both programs together: what each output does with each condition.
ndp_library(NAME outputs
  TESTS outputs_test.cc
  TEST_DEPS base doc report inventory resources ledger agent kubectl status selftest cli)
if(TARGET outputs_test)
  set_source_files_properties(outputs_test.cc PROPERTIES
    COMPILE_DEFINITIONS NDP_SOURCE_DIR="${CMAKE_SOURCE_DIR}")
endif()
