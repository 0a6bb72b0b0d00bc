# The driver library of a replayed machine. It has every function that nvml/library.h has, so a new
# function needs no code here. Built like sim_nvml, and for the same reasons.
set(table ${CMAKE_SOURCE_DIR}/src/gpu/nvml/library.h)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${table})
file(READ ${table} text)
string(REGEX MATCHALL "[a-z0-9_]+{[ \n]*handle_,[^}]*}" members "${text}")
set(functions "")
foreach(member IN LISTS members)
  string(REGEX MATCH "^[a-z0-9_]+" field "${member}")
  string(REGEX MATCHALL "nvml[A-Z][A-Za-z0-9_]+" names "${member}")
  foreach(name IN LISTS names)
    string(APPEND functions "REPLAY(${field}, ${name})\n")
  endforeach()
endforeach()
file(CONFIGURE OUTPUT functions.inc CONTENT "${functions}")

add_library(sim_replay SHARED library.cc ${CMAKE_SOURCE_DIR}/src/gpu/record/arguments.cc)
target_include_directories(sim_replay PRIVATE
  ${CMAKE_SOURCE_DIR}/sim ${CMAKE_SOURCE_DIR}/src/lib ${CMAKE_SOURCE_DIR}/src/gpu ${CMAKE_CURRENT_BINARY_DIR})
foreach(property COMPILE_OPTIONS LINK_OPTIONS LINK_DEPENDS LIBRARY_OUTPUT_DIRECTORY)
  get_target_property(value sim_nvml ${property})
  set_property(TARGET sim_replay PROPERTY ${property} ${value})
endforeach()
# It stays loaded, because it never frees the recording.
target_link_options(sim_replay PRIVATE -Wl,-soname,libnvidia-ml.so.1 -Wl,-z,nodelete)
set_target_properties(sim_replay PROPERTIES OUTPUT_NAME nvml-replay NO_SONAME ON)
target_link_libraries(sim_replay PRIVATE ndp_runtime)
install(TARGETS sim_replay LIBRARY DESTINATION lib/ndp-sim)
