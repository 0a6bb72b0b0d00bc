# For --version. Checked on every build, but written only if it has changed.
set(NDP_VERSION_DIR ${CMAKE_CURRENT_BINARY_DIR}/generated)
add_custom_target(ndp_version
  COMMAND ${CMAKE_COMMAND} -DVERSION=${PROJECT_VERSION} -DSOURCE=${CMAKE_SOURCE_DIR}
          -DOUTPUT=${NDP_VERSION_DIR}/ndp_version.h -P ${CMAKE_SOURCE_DIR}/cmake/WriteVersion.cmake
  BYPRODUCTS ${NDP_VERSION_DIR}/ndp_version.h)

# version.cc is compiled again after each commit, so it is not compiled together with others.
ndp_library(NAME args
  SRCS arguments.cc command_help.cc version.cc
  LINUX_SRCS program.cc
  HDRS arguments.h command_help.h program.h
  DEPS base os report config
  TESTS arguments_test.cc
  APART version.cc)
target_include_directories(ndp_args PRIVATE ${NDP_VERSION_DIR})
add_dependencies(ndp_args ndp_version)
