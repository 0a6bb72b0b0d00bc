# Compiles for arm64 on another machine; `make build/arm64/build.ninja` installs what that needs. Libraries
# come from build/arm64-libraries; the compiler finds this machine's headers, which are the same.
set(CMAKE_SYSTEM_NAME Linux)
set(CMAKE_SYSTEM_PROCESSOR aarch64)

# Debian 12 has no newer cross compiler than GCC 12, so Clang compiles with conda-forge's libstdc++ and libgcc.
file(GLOB gcc ${CMAKE_CURRENT_LIST_DIR}/../build/arm64-gcc/lib/gcc/*/*)
cmake_path(GET gcc FILENAME NDP_LIBSTDCXX_VERSION)
set(CMAKE_C_COMPILER clang-22 --gcc-install-dir=${gcc})
set(CMAKE_CXX_COMPILER clang++-22 --gcc-install-dir=${gcc})
set(CMAKE_C_COMPILER_TARGET aarch64-linux-gnu)
set(CMAKE_CXX_COMPILER_TARGET aarch64-linux-gnu)
# llvm-strip would remove the section that names the compilers, which tests/image reads.
set(CMAKE_STRIP /usr/bin/aarch64-linux-gnu-strip CACHE FILEPATH "")

set(libraries ${CMAKE_CURRENT_LIST_DIR}/../build/arm64-libraries)
set(CMAKE_FIND_ROOT_PATH ${libraries})
set(CMAKE_FIND_ROOT_PATH_MODE_LIBRARY ONLY)
set(CMAKE_FIND_ROOT_PATH_MODE_PACKAGE ONLY)
# The unit tests link libstdc++ statically too, because qemu finds only the shared libraries of glibc.
set(CMAKE_EXE_LINKER_FLAGS_INIT "-L${libraries}/usr/lib/aarch64-linux-gnu -static-libstdc++ -static-libgcc")
