ndp_library(NAME inventory
  SRCS expected_gpus.cc gpus_file.cc links.cc machine_state.cc mig_minors.cc mig_profile.cc
       pci_bus.cc scan.cc selection.cc
  HDRS expected_gpus.h gpus_file.h links.h machine_state.h mig_minors.h mig_profile.h pci_bus.h
       scan.h selection.h
  DEPS base os doc store config nvml
  TESTS expected_gpus_test.cc links_test.cc mig_minors_test.cc mig_profile_test.cc scan_test.cc
        selection_test.cc)
