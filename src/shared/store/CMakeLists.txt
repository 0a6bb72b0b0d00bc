ndp_library(NAME store
  SRCS file.cc stored_file.cc table.cc
  HDRS file.h stored_file.h table.h
  DEPS base os doc
  LINK Threads::Threads
  TESTS store_test.cc)
if(TARGET store_test)
  # It compares docs/dev/internals.md with the table.
  target_compile_definitions(store_test PRIVATE NDP_DOCS="${CMAKE_SOURCE_DIR}/docs")
endif()
