# Fuzzers for the parsers of texts that come from outside. `make fuzz` builds and runs them.
if(NOT NDP_FUZZ)
  return()
endif()

# The modules need coverage counters too.
target_compile_options(ndp_options INTERFACE -fsanitize=fuzzer-no-link)
add_custom_target(fuzzers)

# ndp_fuzzer(<name> <module>): <name>_fuzz.cc tests that module.
function(ndp_fuzzer name module)
  add_executable(${name}_fuzz ${name}_fuzz.cc)
  target_link_libraries(${name}_fuzz PRIVATE ndp::${module} ndp_options)
  target_link_options(${name}_fuzz PRIVATE -fsanitize=fuzzer)
  add_dependencies(fuzzers ${name}_fuzz)
endfunction()

ndp_fuzzer(cdi_spec cdi)
ndp_fuzzer(checkpoint resources)
ndp_fuzzer(config config)
ndp_fuzzer(control_request status)
ndp_fuzzer(dra_answers dra)
ndp_fuzzer(elf_soname nvml)
ndp_fuzzer(http_request status)
ndp_fuzzer(json_filter doc)
ndp_fuzzer(kernel_record health)
ndp_fuzzer(ld_cache nvml)
ndp_fuzzer(mig_minors inventory)
ndp_fuzzer(pci_id base)
ndp_fuzzer(recording sim_machine)
ndp_fuzzer(state_file health)
ndp_fuzzer(tegra_csv cdi)
