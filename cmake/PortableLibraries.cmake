# The targets of ThirdParty.cmake for NDP_PORTABLE. One error names all libraries that are missing.
if(CMAKE_CXX_COMPILER_ID STREQUAL AppleClang AND CMAKE_CXX_COMPILER_VERSION VERSION_LESS 16)
  message(FATAL_ERROR "kubectl-ndp needs the command line tools of Xcode 16 or later")
endif()

# ndp_require(<result of the search> <name in Homebrew> <name in conda-forge>)
macro(ndp_require found brew conda)
  if(NOT ${found})
    string(APPEND missing_in_brew " ${brew}")
    string(APPEND missing_in_conda " ${conda}")
  endif()
endmacro()

find_package(absl CONFIG QUIET)
ndp_require(absl_FOUND abseil libabseil)
find_package(CLI11 2.1 CONFIG QUIET)
ndp_require(CLI11_FOUND cli11 cli11)
find_package(fmt 9 CONFIG QUIET)
ndp_require(fmt_FOUND fmt fmt)
find_package(nlohmann_json 3.11 CONFIG QUIET)
ndp_require(nlohmann_json_FOUND nlohmann-json nlohmann_json)
find_package(yaml-cpp 0.7 CONFIG QUIET)
ndp_require(yaml-cpp_FOUND yaml-cpp yaml-cpp)
find_package(ZLIB QUIET)
ndp_require(ZLIB_FOUND zlib zlib)
if(missing_in_brew)
  message(FATAL_ERROR "kubectl-ndp needs libraries that are missing. Install them with one of these commands:\n"
    "  brew install${missing_in_brew}\n"
    "  conda install --channel conda-forge${missing_in_conda}\n")
endif()

target_link_libraries(ndp_options INTERFACE CLI11::CLI11 fmt::fmt-header-only nlohmann_json::nlohmann_json)
ndp_third_party(ndp_abseil absl::time absl::strings)
ndp_third_party(ndp_zlib ZLIB::ZLIB)
# The target has a namespace from yaml-cpp 0.8 on.
ndp_third_party(ndp_yaml $<IF:$<TARGET_EXISTS:yaml-cpp::yaml-cpp>,yaml-cpp::yaml-cpp,yaml-cpp>)
# Only LINUX_SRCS use these.
ndp_third_party(ndp_event)
ndp_third_party(ndp_event_tls)
