ndp_library(NAME agent
  SRCS agent.cc config_manager.cc election.cc events.cc feature_discovery.cc gpu_finder.cc node_config.cc node_feature.cc
       label_batches.cc mig_labels.cc monitor_pause.cc node_labeler.cc node_program.cc presence_labels.cc node_condition.cc plugin_watch.cc pod_limit.cc verdicts.cc
       claim_reader.cc dra_agent.cc eviction.cc evictor.cc file_for_plugin.cc slice_plan.cc slice_publisher.cc zero_capacity.cc
  HDRS commands.h election.h events.h mig_labels.h node_config.h node_feature.h node_labeler.h node_program.h presence_labels.h
       label_batches.h monitor_pause.h node_condition.h plugin_watch.h pod_limit.h verdicts.h
       claim_reader.h dra_agent.h eviction.h evictor.h file_for_plugin.h slice_plan.h slice_publisher.h zero_capacity.h
  DEPS base os doc config args nvml inventory driver resources labels report kube
  TESTS events_test.cc eviction_test.cc evictor_test.cc node_condition_test.cc node_config_test.cc node_feature_test.cc
        plugin_watch_test.cc pod_limit_test.cc verdicts_test.cc)
