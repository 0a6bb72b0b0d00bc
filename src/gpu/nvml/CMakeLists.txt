ndp_library(NAME nvml
  SRCS dl_driver.cc dl_driver_mig.cc dl_driver_mig_setup.cc dl_events.cc driver_root.cc driver_search.cc elf.cc ld_cache.cc
       dl_driver_processes.cc dl_driver_scan.cc gate.cc gpm.cc gpu_query.cc library.cc query_worker.cc
  HDRS abi.h dl_driver.h driver.h driver_root.h driver_search.h elf.h ld_cache.h
       gate.h gpm.h gpu_query.h library.h mig_setup.h query_worker.h signature.h
  DEPS base os doc
  LINK Threads::Threads ${CMAKE_DL_LIBS}
  TESTS driver_root_test.cc driver_search_test.cc elf_test.cc ld_cache_test.cc
        gate_test.cc library_test.cc query_worker_test.cc)
if(TARGET nvml_test)
  # Without sanitizers, like the real library.
  add_library(old_nvml MODULE ${CMAKE_SOURCE_DIR}/testing/old_nvml.cc)
  add_dependencies(nvml_test old_nvml)
  set_source_files_properties(library_test.cc PROPERTIES
    COMPILE_DEFINITIONS NDP_OLD_NVML="$<TARGET_FILE:old_nvml>")
endif()
