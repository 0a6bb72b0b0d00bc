ndp_library(NAME record
  SRCS anonymize.cc arguments.cc call_journal.cc file_journal.cc journal.cc recorder.cc recording.cc
  HDRS anonymize.h arguments.h journal.h recorder.h recording.h
  DEPS base os doc nvml
  LINK ndp_zlib
  TESTS anonymize_test.cc arguments_test.cc)
