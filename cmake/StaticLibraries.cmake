# The targets of ThirdParty.cmake, made of Debian's archives (docs/adr/0002).
foreach(name yaml-cpp z event_core event_extra event_openssl)
  find_library(${name}_a NAMES lib${name}.a REQUIRED)
endforeach()

# docs/adr/0003. fmt's CMake package needs the shared library, which the arm64 build does not have.
if(NDP_SANITIZE)
  find_package(fmt REQUIRED)
  target_link_libraries(ndp_options INTERFACE fmt::fmt)
else()
  target_compile_definitions(ndp_options INTERFACE FMT_HEADER_ONLY=1)
  set(static_runtime -static-libstdc++ -static-libgcc)
endif()
# For glibc 2.34. The linker's -z pack-relative-relocs would need 2.36 too.
add_library(ndp_glibc OBJECT ${CMAKE_SOURCE_DIR}/src/lib/glibc/glibc_2_34.cc)
ndp_third_party(ndp_runtime ${static_runtime} $<TARGET_OBJECTS:ndp_glibc> ndp_glibc
  -Wl,--wrap=arc4random,--wrap=arc4random_buf,--wrap=_dl_find_object)
ndp_third_party(ndp_yaml ${yaml-cpp_a})
ndp_third_party(ndp_zlib ${z_a})
ndp_third_party(ndp_event ${event_core_a})

pkg_check_modules(ssl REQUIRED libssl)
list(REMOVE_ITEM ssl_STATIC_LIBRARIES dl)  # part of glibc
ndp_third_party(ndp_event_tls ${event_openssl_a} ${event_extra_a} ${event_core_a}
  -Wl,-Bstatic ${ssl_STATIC_LIBRARIES} -Wl,-Bdynamic ${CMAKE_DL_LIBS} Threads::Threads)
find_path(NDP_SSL_INCLUDE openssl/opensslconf.h REQUIRED)  # differs between architectures
target_include_directories(ndp_event_tls SYSTEM INTERFACE ${NDP_SSL_INCLUDE})

include(StaticGrpc)
