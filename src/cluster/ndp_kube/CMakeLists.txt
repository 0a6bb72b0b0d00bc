if(NDP_PORTABLE)
  add_executable(kubectl-ndp plugin_main.cc)
  target_link_libraries(kubectl-ndp PRIVATE ndp::kubectl)
  return()
endif()

# ndp-kube: the second executable, and the only one that talks to the API server.
add_executable(ndp-kube main.cc)
target_link_libraries(ndp-kube PRIVATE ndp::agent ndp::kubectl ndp_runtime)

foreach(link gpu-feature-discovery config-manager kubectl-ndp)
  add_custom_command(TARGET ndp-kube POST_BUILD
    COMMAND ${CMAKE_COMMAND} -E create_symlink ndp-kube ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/${link})
  install(FILES ${CMAKE_RUNTIME_OUTPUT_DIRECTORY}/${link} TYPE BIN COMPONENT ndp)
endforeach()
install(TARGETS ndp-kube COMPONENT ndp)
