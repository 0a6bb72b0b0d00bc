# The simulated libcuda, built like sim_nvml.
add_library(sim_cuda SHARED cuda_api.cc device_memory.cc device_model.cc devices.cc ptx.cc stand_ins.cc trace.cc
  ${CMAKE_SOURCE_DIR}/sim/sim_state/state.cc ${CMAKE_SOURCE_DIR}/src/lib/base/result.cc)
target_include_directories(sim_cuda PRIVATE ${CMAKE_SOURCE_DIR}/sim ${CMAKE_SOURCE_DIR}/src/lib ${CMAKE_SOURCE_DIR}/src/gpu)
target_compile_options(sim_cuda PRIVATE $<TARGET_PROPERTY:sim_nvml,COMPILE_OPTIONS>)
target_link_options(sim_cuda PRIVATE
  -static-libstdc++ -static-libgcc -Wl,--gc-sections -Wl,--no-undefined
  -Wl,--version-script=${CMAKE_CURRENT_SOURCE_DIR}/exports.map)
ndp_unity(sim_cuda)
set_target_properties(sim_cuda PROPERTIES
  OUTPUT_NAME cuda VERSION 1 SOVERSION 1 LINK_DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/exports.map
  LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
install(TARGETS sim_cuda LIBRARY DESTINATION lib/ndp-sim NAMELINK_SKIP)
target_link_libraries(sim_cuda PRIVATE ndp_runtime ${CMAKE_DL_LIBS})
