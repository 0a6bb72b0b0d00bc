ndp_library(NAME config
  SRCS choice.cc codec.cc deployment.cc file.cc load.cc load_files.cc mistakes.cc option_table.cc resolve.cc
       mig_configs.cc sections.cc selector.cc sharing.cc show.cc variables.cc
  HDRS choice.h codec.h enum_names.h file.h load.h mistakes.h option.h resolve.h sections.h selector.h
       deployment.h mig_configs.h settings.h variables.h
  DEPS base os doc
  TESTS codec_test.cc file_test.cc load_test.cc option_test.cc sections_test.cc selector_test.cc
        deployment_test.cc sharing_test.cc variables_test.cc)
if(TARGET config_test)
  # option_test compares docs/reference/configuration.md with the table.
  target_compile_definitions(config_test PRIVATE NDP_DOCS="${CMAKE_SOURCE_DIR}/docs")
endif()
