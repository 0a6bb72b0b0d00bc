ndp_library(NAME base HOT
  SRCS clock.cc conditions.cc duration.cc ids.cc log.cc metrics.cc one_line.cc path.cc quantity.cc
       reasons.cc result.cc suggest.cc table.cc text.cc
  HDRS clock.h conditions.h duration.h fabric_steps.h gpu_state.h ids.h log.h metrics.h mutex.h one_line.h
       path.h quantity.h reasons.h result.h suggest.h table.h text.h
  LINK ndp_abseil Threads::Threads
  TESTS clock_test.cc conditions_test.cc duration_test.cc ids_test.cc log_test.cc metrics_test.cc one_line_test.cc path_test.cc
        quantity_test.cc reasons_test.cc result_test.cc suggest_test.cc table_test.cc text_test.cc)
