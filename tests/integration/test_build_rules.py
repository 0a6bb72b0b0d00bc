"""The build refuses a dependency that points upwards. A tiny project uses the real rules of cmake/."""

import pathlib
import subprocess

import pytest

ROOT = pathlib.Path(__file__).parents[2]
PROJECT = """cmake_minimum_required(VERSION 4.4)
project(tiny LANGUAGES CXX)
add_library(ndp_options INTERFACE)
include(cmake/NdpLibrary.cmake)
ndp_group(low MODULES first second)
ndp_group(side MODULES beside USES low)
ndp_group(high MODULES top USES low)
"""
GROUPS = {"first": "low", "second": "low", "beside": "side", "top": "high"}


@pytest.mark.parametrize(("module", "deps", "included", "refusal"), [
    ("top", "first", "first/first.h", ""),
    ("first", "top", "", "module 'first' may use only earlier modules"),
    ("first", "second", "", "module 'first' may use only earlier modules"),
    ("top", "beside", "", "group 'high' does not use 'side'"),
    ("first", "", "second/second.h", "includes 'second/', which is not in the DEPS"),
    ("first", "", "../../high/top/top.h", "includes '../', which is not in the DEPS"),
])
def test_a_module_uses_only_what_is_below_it(tmp_path, module, deps, included, refusal):
    (tmp_path / "cmake").symlink_to(ROOT / "cmake")
    (tmp_path / "CMakeLists.txt").write_text(PROJECT)
    for name, group in GROUPS.items():
        folder = tmp_path / group / name
        folder.mkdir(parents=True)
        (folder / f"{name}.h").touch()
        (folder / f"{name}.cc").write_text(f'#include "{included}"\n' if name == module and included else "")
        (folder / "CMakeLists.txt").write_text(
            f"ndp_library(NAME {name} SRCS {name}.cc HDRS {name}.h DEPS {deps if name == module else ''})\n")
    done = subprocess.run("cmake -B out -G Ninja -DNDP_PCH=OFF -DCMAKE_CXX_COMPILER_FORCED=ON && cmake --build out",
                          shell=True, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
                          timeout=300, check=False)
    assert (done.returncode != 0) == bool(refusal) and refusal in " ".join(done.stdout.split()), done.stdout
