ndp_library(NAME agent LAYER 10 COLD
  SRCS agent.cc config_manager.cc events.cc feature_discovery.cc gpu_finder.cc node_config.cc node_feature.cc
       mig_labels.cc node_labeler.cc node_program.cc presence_labels.cc
  HDRS commands.h events.h mig_labels.h node_config.h node_feature.h node_labeler.h node_program.h presence_labels.h
  DEPS base os doc config args nvml inventory driver resources labels report kube
  TESTS events_test.cc node_config_test.cc node_feature_test.cc)
