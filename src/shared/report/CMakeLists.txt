ndp_library(NAME report
  SRCS advice.cc advice_text.cc awaited_pods.cc eviction_rule.cc impact.cc
    answer_rules.cc api_change.cc dra_files.cc dra_rules.cc json.cc node_report.cc observer_history.cc plugin_state.cc use.cc
  HDRS advice.h advice_text.h awaited_pods.h eviction_rule.h impact.h
    answer_rules.h api_change.h dra_files.h dra_rules.h full_node.h json.h mig_labels.h monitor_labels.h node_report.h observer_history.h plugin_state.h use.h
  DEPS base doc
  TESTS advice_test.cc awaited_pods_test.cc eviction_rule_test.cc json_test.cc)
