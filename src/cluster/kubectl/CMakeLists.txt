# Each command has a directory. access/ is the way to the API server. The files here are the list of
# nodes, which is the default command, and what all commands share.
ndp_library(NAME kubectl
  SRCS daemon_sets.cc dead_pods.cc dra.cc fleet.cc kubectl.cc placement.cc plugin.cc print.cc quotas.cc read.cc slices.cc
    access/cluster.cc access/flags.cc access/process.cc access/progress.cc access/proxy.cc access/route.cc access/posix.cc
    migrate/check.cc migrate/migrate_commands.cc migrate/migrate_dra.cc migrate/migrate_print.cc migrate/migrate_read.cc
    migrate/migrate_steps.cc migrate/migrate_values.cc migrate/old_plugin.cc
    observe/compare.cc observe/findings.cc observe/observe.cc own_pods.cc
    move/move.cc move/move_check.cc move/move_step.cc
    why/why.cc why/why_claims.cc why/why_driver.cc why/why_events.cc why/why_memory.cc why/why_waits.cc
    top/top.cc top/top_memory.cc
    node/node.cc why/job.cc why/rollout.cc why/why_deleted.cc why/why_excluded.cc why/workload.cc
    fleet_reports.cc node_view.cc report_limits.cc
    why/error_steps.cc why/evidence.cc why/known_errors.cc why/why_failed.cc why/why_gpus.cc why/why_running.cc why/why_starting.cc
  HDRS daemon_sets.h dead_pods.h dra.h fleet.h kubectl.h placement.h plugin.h print.h quotas.h read.h slices.h
    access/cluster.h access/flags.h access/process.h access/progress.h access/proxy.h access/route.h
    access/built_in_client.h access/platform.h access/posix.h access/transport.h
    migrate/check.h migrate/migrate.h migrate/migrate_commands.h migrate/migrate_dra.h migrate/old_plugin.h
    observe/compare.h observe/findings.h observe/observe.h own_pods.h
    move/move.h move/move_check.h move/move_step.h
    node/node.h
    fleet_reports.h node_view.h report_limits.h
    why/error_steps.h why/evidence.h why/job.h why/known_errors.h why/pod_on_node.h why/rollout.h why/why.h why/workload.h
    top/top.h top/top_memory.h
  LINUX_SRCS access/built_in_client.cc access/platform_linux.cc
  PORTABLE_SRCS access/platform_portable.cc
  DEPS base os doc config args kube report
  TESTS fleet_test.cc placement_test.cc slices_test.cc move/move_test.cc why/why_test.cc why/steps_test.cc why/evidence_test.cc node_view_test.cc
    report_limits_test.cc
  TEST_DEPS inventory resources ledger dra status)
if(TARGET kubectl_test)
  set_source_files_properties(why/steps_test.cc PROPERTIES COMPILE_DEFINITIONS NDP_SOURCE_DIR="${CMAKE_SOURCE_DIR}")
endif()
