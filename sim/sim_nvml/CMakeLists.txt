# The simulated driver library. Never with sanitizers, because Python and Go could not load it. Only
# nvml* is visible outside, so that dlclose really unloads it.
set(state ${CMAKE_SOURCE_DIR}/sim/sim_state)
add_library(sim_nvml SHARED
  confidential_api.cc event_api.cc gpm_api.cc gpu_api.cc library.cc mig_api.cc ${state}/mig.cc ${state}/state.cc
  memory_limits_api.cc mig_change_api.cc process_api.cc use_api.cc ${CMAKE_SOURCE_DIR}/src/lib/base/result.cc)
target_include_directories(sim_nvml PRIVATE ${CMAKE_SOURCE_DIR}/sim ${CMAKE_SOURCE_DIR}/src/lib ${CMAKE_SOURCE_DIR}/src/gpu)
target_compile_options(sim_nvml PRIVATE
  -O2 -Wall -Wextra -Wno-missing-field-initializers -Wshadow -Wold-style-cast
  -fvisibility=hidden -fvisibility-inlines-hidden -ffunction-sections -fdata-sections
  -ffile-prefix-map=${CMAKE_SOURCE_DIR}/= $<$<BOOL:${NDP_WERROR}>:-Werror>)
target_link_options(sim_nvml PRIVATE
  -static-libstdc++ -static-libgcc -Wl,--gc-sections -Wl,--no-undefined
  -Wl,--version-script=${CMAKE_CURRENT_SOURCE_DIR}/exports.map)
ndp_unity(sim_nvml)
set_target_properties(sim_nvml PROPERTIES
  OUTPUT_NAME nvidia-ml VERSION 1 SOVERSION 1 LINK_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/exports.map
  LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
install(TARGETS sim_nvml LIBRARY DESTINATION lib/ndp-sim NAMELINK_SKIP)
target_link_libraries(sim_nvml PRIVATE ndp_runtime)
