ndp_library(NAME config
  SRCS choice.cc codec.cc deployment.cc file.cc load.cc load_files.cc mistakes.cc option_table.cc resolve.cc
       chart_keys.cc chart_values.cc mig_configs.cc sections.cc selector.cc sharing.cc show.cc variables.cc
  HDRS choice.h codec.h enum_names.h file.h load.h mistakes.h option.h resolve.h sections.h selector.h
       chart_keys.h chart_values.h deployment.h driver_xids.h mig_configs.h settings.h variables.h
  DEPS base os doc
  TESTS codec_test.cc file_test.cc load_test.cc option_test.cc sections_test.cc selector_test.cc
        chart_values_test.cc deployment_test.cc sharing_test.cc variables_test.cc)

set(chart_keys_file ${CMAKE_SOURCE_DIR}/deploy/chart/files/keys.json)
file(READ ${chart_keys_file} chart_keys)
set_property(DIRECTORY APPEND PROPERTY CMAKE_CONFIGURE_DEPENDS ${chart_keys_file})
configure_file(chart_keys_json.h.in chart_keys_json.h @ONLY)
target_include_directories(ndp_config PRIVATE ${CMAKE_CURRENT_BINARY_DIR})

if(TARGET config_test)
  # option_test compares docs/reference/configuration.md with the table.
  target_compile_definitions(config_test PRIVATE NDP_DOCS="${CMAKE_SOURCE_DIR}/docs")
endif()
