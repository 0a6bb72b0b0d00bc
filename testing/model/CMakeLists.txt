# Random sequences of events on a model of a node. The release build has it too, because the shipped
# code can run ten times as many: `make model-test`.
if(NOT NDP_TESTS AND NOT NDP_BENCH)
  return()
endif()

add_executable(model_test model_apis.cc model_checks.cc model_claims.cc model_instance.cc model_node.cc
  model_test.cc)
ndp_unity(model_test)
target_compile_options(model_test PRIVATE $<$<CONFIG:Release>:-O1>)
target_include_directories(model_test PRIVATE ${CMAKE_SOURCE_DIR} ${CMAKE_SOURCE_DIR}/src/node)
target_link_libraries(model_test PRIVATE ndp::maintenance ndp::dra ndp::holders ndp_options GTest::gtest_main)
