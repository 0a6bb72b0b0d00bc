# ndp_library(NAME <module> LAYER <n> [COLD|HOT] SRCS ... HDRS ... DEPS <module>... LINK <third party>... TESTS ...
#             APART <source>...)
#
# A module is one static library `ndp_<module>` (alias ndp::<module>). It can use only modules of a
# lower layer, and include only headers of modules in its DEPS: CMake refuses everything else. Its
# tests are one program, `<module>_test`; TEST_DEPS names more modules for them, also ones
# that are added later. COLD: optimised for size. HOT: also optimised with AddressSanitizer, because
# the tests spend much time in it. APART: sources that are not compiled together with others (see ndp_unity).

# Fails if the file includes a header of a module that is neither `module` nor in ARGN.
function(ndp_check_includes module file)
  file(STRINGS ${file} lines REGEX "^#include \"[a-z_]+/")
  foreach(line IN LISTS lines)
    string(REGEX REPLACE "^#include \"([a-z_]+)/.*" "\\1" used "${line}")
    if(NOT used STREQUAL module AND NOT used IN_LIST ARGN)
      message(FATAL_ERROR "${file}: module '${module}' includes '${used}/' but does not list it in DEPS")
    endif()
  endforeach()
endfunction()

# The standard headers and fmt are half of a file's compile time, and gMock is most of a test's. So
# they are precompiled once. `make tidy-alone` shows missing includes.
option(NDP_PCH "Use precompiled headers" ON)
set(ndp_pch_headers <algorithm> <chrono> <expected> <filesystem> <functional> <map> <memory>
    <optional> <set> <span> <string> <string_view> <vector> <fmt/format.h>
    <atomic> <condition_variable> <deque> <mutex> <ranges> <thread> <unordered_map> <variant>)
# ndp_add_pch(<target> <compiler option>...)
function(ndp_add_pch target)
  file(CONFIGURE OUTPUT ${CMAKE_BINARY_DIR}/pch.cc CONTENT "int NdpPch();\nint NdpPch() { return 0; }\n")
  add_library(${target} STATIC EXCLUDE_FROM_ALL ${CMAKE_BINARY_DIR}/pch.cc)
  target_precompile_headers(${target} PRIVATE ${ndp_pch_headers})
  target_compile_options(${target} PRIVATE ${ARGN})
  target_link_libraries(${target} PRIVATE ndp_options)
endfunction()
if(NDP_PCH)
  ndp_add_pch(ndp_pch)
  # A precompiled header needs the same definitions as its users, and -Os sets __OPTIMIZE_SIZE__.
  ndp_add_pch(ndp_cold_pch -Os)
endif()
# Optimising tests takes longer than running them.
set(ndp_test_options $<$<CONFIG:Release>:-Og>)
if(NDP_TESTS AND NDP_PCH)
  file(WRITE ${CMAKE_BINARY_DIR}/test_pch.cc "int NdpTestPch();\nint NdpTestPch() { return 0; }\n")
  add_executable(ndp_test_pch ${CMAKE_BINARY_DIR}/test_pch.cc)
  target_precompile_headers(ndp_test_pch PRIVATE ${ndp_pch_headers} <gmock/gmock.h> <gtest/gtest.h>)
  target_compile_options(ndp_test_pch PRIVATE ${ndp_test_options})
  target_link_libraries(ndp_test_pch PRIVATE ndp_options GTest::gmock GTest::gtest_main)
endif()

# Files of a module include mostly the same headers and use the same templates. Compiled together,
# they take less than half as long.
option(NDP_UNITY "Compile the files of a module together" ON)

# Compiles the files of `target` together, except those in ARGN.
function(ndp_unity target)
  if(NOT NDP_UNITY)
    return()
  endif()
  set_target_properties(${target} PROPERTIES UNITY_BUILD ON UNITY_BUILD_BATCH_SIZE 0)
  set_source_files_properties(${ARGN} PROPERTIES SKIP_UNITY_BUILD_INCLUSION ON)
  # Warns about classes in .cc files that use types of an anonymous namespace. It is meant for
  # headers.
  target_compile_options(${target} PRIVATE
    $<$<CXX_COMPILER_ID:GNU>:$<$<COMPILE_LANGUAGE:CXX>:-Wno-subobject-linkage>>)
endfunction()

function(ndp_library)
  cmake_parse_arguments(A "COLD;HOT" "NAME;LAYER" "SRCS;HDRS;DEPS;LINK;TESTS;TEST_DEPS;TEST_LINK;APART" ${ARGN})
  set_property(GLOBAL PROPERTY NDP_LAYER_${A_NAME} ${A_LAYER})
  foreach(dep IN LISTS A_DEPS)
    get_property(dep_layer GLOBAL PROPERTY NDP_LAYER_${dep})
    if(dep_layer STREQUAL "")
      message(FATAL_ERROR "module '${A_NAME}' depends on unknown module '${dep}'")
    endif()
    if(NOT dep_layer LESS A_LAYER)
      message(FATAL_ERROR
        "module '${A_NAME}' (layer ${A_LAYER}) may not use module '${dep}' (layer ${dep_layer})")
    endif()
    list(APPEND dep_targets ndp::${dep})
  endforeach()
  foreach(file IN LISTS A_SRCS A_HDRS)
    ndp_check_includes(${A_NAME} ${CMAKE_CURRENT_SOURCE_DIR}/${file} ${A_DEPS})
  endforeach()

  if(A_SRCS)
    add_library(ndp_${A_NAME} STATIC ${A_SRCS} ${A_HDRS})
    set(scope PUBLIC)
    set(pch ndp_pch)
    if(A_COLD AND CMAKE_BUILD_TYPE STREQUAL Release)
      target_compile_options(ndp_${A_NAME} PRIVATE -Os)
      set(pch ndp_cold_pch)
    elseif(A_HOT AND NDP_SANITIZE MATCHES address)
      target_compile_options(ndp_${A_NAME} PRIVATE -O2)
      set(pch "")
    endif()
    if(NDP_PCH AND pch)
      target_precompile_headers(ndp_${A_NAME} REUSE_FROM ${pch})
    endif()
    ndp_unity(ndp_${A_NAME} ${A_APART})
    target_link_libraries(ndp_${A_NAME} PRIVATE ${A_LINK})
  else()
    add_library(ndp_${A_NAME} INTERFACE)
    set(scope INTERFACE)
  endif()
  add_library(ndp::${A_NAME} ALIAS ndp_${A_NAME})
  # A module's headers are included as "module/header.h" from its parent directory.
  cmake_path(GET CMAKE_CURRENT_SOURCE_DIR PARENT_PATH parent)
  target_include_directories(ndp_${A_NAME} ${scope} ${parent})
  target_link_libraries(ndp_${A_NAME} ${scope} ${dep_targets} ndp_options)

  if(A_TESTS AND NDP_TESTS)
    foreach(file IN LISTS A_TESTS)
      ndp_check_includes(${A_NAME} ${CMAKE_CURRENT_SOURCE_DIR}/${file} ${A_DEPS} ${A_TEST_DEPS} testing)
    endforeach()
    set(test_targets ${A_TEST_DEPS})
    list(TRANSFORM test_targets PREPEND ndp::)
    add_executable(${A_NAME}_test ${A_TESTS})
    ndp_unity(${A_NAME}_test)
    target_compile_options(${A_NAME}_test PRIVATE ${ndp_test_options})
    if(NDP_PCH)
      target_precompile_headers(${A_NAME}_test REUSE_FROM ndp_test_pch)
    endif()
    target_include_directories(${A_NAME}_test PRIVATE ${CMAKE_SOURCE_DIR})
    target_link_libraries(${A_NAME}_test PRIVATE
      ndp::${A_NAME} ${test_targets} ${A_LINK} ${A_TEST_LINK} ndp_options GTest::gmock GTest::gtest_main)
  endif()
endfunction()
