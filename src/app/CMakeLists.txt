ndp_library(NAME app LAYER 11 COLD
  SRCS app.cc app_agent.cc app_control.cc app_diff.cc app_status.cc journal.cc live_config.cc run.cc
    app_maintenance.cc handover.cc service.cc service_relay.cc service_settings.cc spare_files.cc
  HDRS app.h journal.h live_config.h run.h spare_files.h
    handover.h service.h service_relay.h service_settings.h
  DEPS base os doc instances report config nvml inventory driver health resources labels mps cdi ledger maintenance
    deviceplugin status compat
  TESTS app_test.cc)
