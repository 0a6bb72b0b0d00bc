# The targets ndp_abseil and ndp_grpc, made of Debian's archives.
find_library(absl_base_a NAMES libabsl_base.a REQUIRED)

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
# The libgcc of cmake/arm64.cmake comes without libatomic, which no archive for arm64 calls.
if(NOT CMAKE_CROSSCOMPILING)
  set(atomic -latomic)
endif()
ndp_third_party(ndp_grpc -Wl,-Bstatic -lgrpc++_unsecure -lgrpc_unsecure -lgpr -lprotobuf -lcares
  -laddress_sorting -lupb -lre2 -lz -Wl,--start-group,${abseil},--end-group ${atomic} -Wl,-Bdynamic
  Threads::Threads ${CMAKE_DL_LIBS} m rt)
