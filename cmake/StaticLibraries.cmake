# The targets of ThirdParty.cmake, made of Debian's archives (docs/adr/0002).
foreach(name yaml-cpp z event_core event_extra event_openssl absl_base)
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

# Abseil's times and strings. Each archive comes before those it needs; string_view is new in Debian 13.
set(abseil_parts)
foreach(name time time_zone civil_time strings strings_internal string_view int128 base spinlock_wait
    throw_delegate raw_logging_internal log_severity)
  string(REPLACE absl_base absl_${name} archive ${absl_base_a})
  if(EXISTS ${archive})
    list(APPEND abseil_parts ${archive})
  endif()
endforeach()
ndp_third_party(ndp_abseil ${abseil_parts})

# gRPC's CMake package has only shared libraries. Debian's .pc files lack some archives, and Debian
# 13's pkg-config takes minutes to follow those of Abseil.
string(REPLACE absl_base absl_* abseil ${absl_base_a})
file(GLOB abseil ${abseil})
list(JOIN abseil , abseil)
ndp_third_party(ndp_grpc -Wl,-Bstatic -lgrpc++_unsecure -lgrpc_unsecure -lgpr -lprotobuf -lcares
  -laddress_sorting -lupb -lre2 -lz -Wl,--start-group,${abseil},--end-group -latomic -Wl,-Bdynamic
  Threads::Threads ${CMAKE_DL_LIBS} m rt)
