ndp_library(NAME machine LAYER 3
  SRCS advice.cc driver_fingerprint.cc driver_session.cc event_watcher.cc expected_gpus.cc
       gpu_health.cc gpu_monitor.cc gpu_monitor_driver.cc gpus_file.cc injection.cc links.cc
       machine.cc machine_state.cc mig_minors.cc mig_profile.cc pci_bus.cc platform.cc probe.cc
       sample_document.cc scan.cc selection.cc state_file.cc stored_file.cc xid.cc
       degradation.cc degraded_file.cc gpu_monitor_degraded.cc gpu_monitor_log.cc kernel_log.cc
       kernel_record.cc
  HDRS advice.h driver_fingerprint.h driver_session.h event_watcher.h expected_gpus.h gpu_health.h
       gpu_monitor.h gpu_record.h gpus_file.h injection.h links.h machine.h machine_state.h
       mig_minors.h mig_profile.h pci_bus.h platform.h probe.h sample_document.h scan.h
       selection.h state_file.h stored_file.h xid.h degradation.h degraded_file.h kernel_log.h
       kernel_record.h
  DEPS base os doc config nvml
  LINK ${CMAKE_DL_LIBS} Threads::Threads
  TESTS driver_fingerprint_test.cc driver_session_test.cc event_watcher_test.cc gpu_health_test.cc
        gpu_monitor_driver_test.cc gpu_monitor_test.cc injection_test.cc links_test.cc
        mig_minors_test.cc mig_profile_test.cc platform_test.cc probe_test.cc scan_test.cc
        selection_test.cc state_file_test.cc xid_test.cc degradation_test.cc kernel_log_test.cc)
