ndp_library(NAME driver
  SRCS diagnosis.cc driver_fingerprint.cc driver_session.cc injection.cc platform.cc roots.cc
  HDRS diagnosis.h driver_fingerprint.h driver_session.h injection.h platform.h roots.h
  DEPS base os doc config nvml inventory
  LINK ${CMAKE_DL_LIBS} Threads::Threads
  TESTS diagnosis_test.cc driver_fingerprint_test.cc driver_session_test.cc injection_test.cc platform_test.cc
        roots_test.cc)
