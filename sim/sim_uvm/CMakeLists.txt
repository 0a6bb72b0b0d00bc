# For LD_PRELOAD, built like sim_nvml.
add_library(sim_uvm SHARED open.cc)
target_include_directories(sim_uvm PRIVATE ${CMAKE_SOURCE_DIR}/sim)
target_compile_options(sim_uvm PRIVATE $<TARGET_PROPERTY:sim_nvml,COMPILE_OPTIONS>)
target_link_options(sim_uvm PRIVATE
  -static-libstdc++ -static-libgcc -Wl,--gc-sections -Wl,--no-undefined -Wl,--exclude-libs=ALL)
set_target_properties(sim_uvm PROPERTIES
  OUTPUT_NAME ndp-sim-uvm LIBRARY_OUTPUT_DIRECTORY ${CMAKE_BINARY_DIR}/bin)
target_link_libraries(sim_uvm PRIVATE ndp_runtime)
