# ndp_proto: messages and gRPC stubs of the kubelet's APIs, generated. Used by `deviceplugin`, by the kubelet
# stand-in in sim/ and by tests. Include as "device_plugin.grpc.pb.h"; compiled without warnings
# and seen as a system header, since the code is not ours.
set(generated)
foreach(name cri device_plugin pod_resources)
  set(outputs
    ${CMAKE_CURRENT_BINARY_DIR}/${name}.pb.cc ${CMAKE_CURRENT_BINARY_DIR}/${name}.pb.h
    ${CMAKE_CURRENT_BINARY_DIR}/${name}.grpc.pb.cc ${CMAKE_CURRENT_BINARY_DIR}/${name}.grpc.pb.h)
  add_custom_command(OUTPUT ${outputs}
    COMMAND ${NDP_PROTOC} -I ${CMAKE_CURRENT_SOURCE_DIR}
      --cpp_out=${CMAKE_CURRENT_BINARY_DIR} --grpc_out=${CMAKE_CURRENT_BINARY_DIR}
      --plugin=protoc-gen-grpc=${NDP_GRPC_CPP_PLUGIN} ${name}.proto
    DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/${name}.proto
    VERBATIM)
  list(APPEND generated ${outputs})
endforeach()
# Messages without stubs.
add_custom_command(OUTPUT dra.pb.cc dra.pb.h
  COMMAND ${NDP_PROTOC} -I ${CMAKE_CURRENT_SOURCE_DIR} --cpp_out=${CMAKE_CURRENT_BINARY_DIR} dra.proto
  DEPENDS ${CMAKE_CURRENT_SOURCE_DIR}/dra.proto
  VERBATIM)
list(APPEND generated ${CMAKE_CURRENT_BINARY_DIR}/dra.pb.cc ${CMAKE_CURRENT_BINARY_DIR}/dra.pb.h)
add_library(ndp_proto STATIC ${generated})
target_compile_options(ndp_proto PRIVATE -w -ffunction-sections -fdata-sections)
target_include_directories(ndp_proto SYSTEM PUBLIC ${CMAKE_CURRENT_BINARY_DIR})
target_link_libraries(ndp_proto PUBLIC ndp_grpc)
ndp_unity(ndp_proto)

# The generated headers alone, for tools that read the sources.
add_custom_target(ndp_proto_generate DEPENDS ${generated})
