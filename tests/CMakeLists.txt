if(NDP_TESTS)
  add_subdirectory(contract)
endif()
