ndp_library(NAME resources
  SRCS best_group.cc build.cc device_pool.cc models.cc offered_devices.cc pair_scores.cc pod_devices.cc
       preferred.cc resources.cc shared_policy.cc sharing.cc
  HDRS best_group.h build.h device_pool.h inputs.h models.h offered_devices.h pair_scores.h pod_devices.h
       preferred.h resources.h shared_policy.h sharing.h
  DEPS base os doc config nvml inventory
  TESTS best_group_test.cc build_test.cc device_pool_test.cc pair_scores_test.cc
        pod_devices_test.cc preferred_test.cc resources_test.cc
        shared_policy_test.cc sharing_test.cc topologies_test.cc)
