ndp_library(NAME base LAYER 0
  SRCS clock.cc conditions.cc duration.cc ids.cc log.cc metrics.cc one_line.cc path.cc reasons.cc
       result.cc text.cc
  HDRS clock.h conditions.h duration.h gpu_state.h ids.h log.h metrics.h mutex.h one_line.h path.h
       reasons.h result.h text.h
  LINK ndp_abseil Threads::Threads
  TESTS clock_test.cc conditions_test.cc duration_test.cc ids_test.cc log_test.cc metrics_test.cc one_line_test.cc path_test.cc
        reasons_test.cc result_test.cc text_test.cc)
