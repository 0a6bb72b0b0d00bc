ndp_library(NAME kubectl LAYER 11 COLD
  SRCS cluster.cc dra.cc flags.cc fleet.cc kubectl.cc migrate_commands.cc migrate_dra.cc migrate_print.cc migrate_read.cc migrate_steps.cc migrate_values.cc
    old_plugin.cc plugin.cc print.cc process.cc progress.cc proxy.cc read.cc route.cc
    slices.cc top.cc top_memory.cc why.cc why_claims.cc why_events.cc why_memory.cc why_waits.cc
    move.cc move_check.cc move_step.cc
  HDRS cluster.h dra.h flags.h fleet.h kubectl.h migrate.h migrate_commands.h migrate_dra.h
    old_plugin.h plugin.h print.h process.h progress.h proxy.h read.h
    route.h slices.h top.h top_memory.h why.h
    move.h move_check.h move_step.h
  DEPS base os doc config args kube report
  TESTS fleet_test.cc slices_test.cc why_test.cc move_test.cc)
