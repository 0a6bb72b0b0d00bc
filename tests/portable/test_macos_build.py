"""What Linux can prove of the build for macOS. `make macos-test` provides build/portable and zig."""

import json
import os
import pathlib
import re
import shlex
import subprocess

import pytest

from support import ROOT

COMMANDS = json.loads((ROOT / "build/portable/compile_commands.json").read_text())
# Only these come from Debian. zig has the headers of macOS and libc++.
HEADERS = ["absl", "CLI", "fmt", "nlohmann", "yaml-cpp", "zconf.h", "zlib.h"]
# zig's libc++ has an old std::unexpected, and offers functions that the libc++ of macOS 14 lacks.
LIKE_XCODE = ["-U_LIBCPP_ENABLE_CXX17_REMOVED_UNEXPECTED_FUNCTIONS", "-D_LIBCPP_HAS_VENDOR_AVAILABILITY_ANNOTATIONS=1"]
MACH_O_FOR_ARM64 = bytes.fromhex("cffaedfe 0c000001")


@pytest.mark.parametrize("entry", COMMANDS, ids=lambda entry: re.search(r"([\w-]+)\.dir/", entry["command"])[1])
def test_the_sources_compile_for_macos(entry, tmp_path):
    for name in HEADERS:
        (tmp_path / name).symlink_to(pathlib.Path("/usr/include", name))
    flags = [flag for flag in shlex.split(entry["command"]) if flag.startswith(("-D", "-I", "-std="))]
    subprocess.run([ROOT / "build/zig/bin/zig", "c++", "-target", "aarch64-macos.14.0", "-O0", "-g0", "-w", *LIKE_XCODE,
                    "-fno-sanitize=undefined", *flags, "-isystem", tmp_path, "-c", entry["file"], "-o", "object.o"],
                   cwd=tmp_path, env=os.environ | {"ZIG_GLOBAL_CACHE_DIR": str(tmp_path / "cache")}, check=True)
    assert (tmp_path / "object.o").read_bytes().startswith(MACH_O_FOR_ARM64)


def test_it_links_no_library_of_the_agent():
    libraries = subprocess.check_output(["ldd", ROOT / "build/portable/bin/kubectl-ndp"], text=True)
    assert "libyaml-cpp" in libraries and not re.search("grpc|protobuf|libevent|libssl", libraries)


def test_one_error_names_all_missing_libraries(tmp_path):
    hidden = [f"-DCMAKE_DISABLE_FIND_PACKAGE_{name}=ON" for name in ("absl", "yaml-cpp", "gRPC", "PkgConfig")]
    done = subprocess.run(["cmake", "-S", ROOT, "-B", tmp_path, "-DNDP_PORTABLE=ON", *hidden],
                          capture_output=True, text=True, check=False)
    assert done.returncode == 1 and done.stderr.count("CMake Error") == 1
    assert "brew install abseil yaml-cpp\n" in done.stderr and "conda-forge libabseil yaml-cpp\n" in done.stderr
