# The profiles become part of the program, each as a raw string.
set(profiles "#include \"sim_machine/profile.h\"\n\nnamespace ndp::sim {\n\nstd::map<std::string, std::string_view> BuiltInProfiles() {\n  return {\n")
file(GLOB files CONFIGURE_DEPENDS ${CMAKE_SOURCE_DIR}/sim/profiles/*.yaml)
foreach(file IN LISTS files)
  get_filename_component(name ${file} NAME_WE)
  file(READ ${file} text)
  string(APPEND profiles "      {\"${name}\", R\"yaml(${text})yaml\"},\n")
  set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${file})
endforeach()
file(GENERATE OUTPUT ${CMAKE_CURRENT_BINARY_DIR}/built_in.cc
  CONTENT "${profiles}  };\n}\n\n}  // namespace ndp::sim\n")

ndp_library(NAME sim_machine
  SRCS controls.cc files.cc mig_layout.cc profile.cc replay.cc simulation.cc usr_local.cc
  HDRS controls.h files.h mig_layout.h profile.h replay.h simulation.h usr_local.h
  DEPS base os doc nvml record sim_state
  TESTS simulation_test.cc
  TEST_LINK ${CMAKE_DL_LIBS})
target_sources(ndp_sim_machine PRIVATE ${CMAKE_CURRENT_BINARY_DIR}/built_in.cc)
if(NDP_TESTS)
  add_dependencies(sim_machine_test sim_nvml sim_cuda sim_mps)
endif()
