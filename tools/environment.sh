# shellcheck shell=bash disable=SC2034  # the scripts that source this file use its variables
# What tools/configure.sh has chosen, for the scripts that build and test. Sets:
#   clone        the top directory
#   conda_env    the environment from conda-forge, or nothing; its programs come first in PATH
#   python       the Python of .python-version
#   test_build   the directory that `make test` builds in
clone=$(cd -P "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
conda_env='' python=python$(<"$clone/.python-version") test_build=$clone/build/dev
[[ ! -e $clone/build/demo/with-tests ]] || test_build=$clone/build/demo
if [[ -e $clone/build/conda/packages.txt ]]; then
  conda_env=$clone/build/conda
  export PATH=$conda_env/bin:$PATH CC=clang CXX=clang++ CMAKE_PREFIX_PATH=$conda_env
  # An active environment of the user would add its own headers and libraries.
  unset CFLAGS CPPFLAGS CXXFLAGS LDFLAGS CPATH CPLUS_INCLUDE_PATH LIBRARY_PATH LD_LIBRARY_PATH PKG_CONFIG_PATH \
    CONDA_PREFIX CONDA_BUILD_SYSROOT PYTHONHOME PYTHONPATH
fi

# at_least VERSION LEAST
at_least() { [[ $(printf '%s\n' "$1" "$2" | sort -V | sed -n 1p) == "$2" ]]; }

# Prints the path of Python's program. What PATH has may be a link or a wrapper in a private directory.
real_python() { "$python" -ISc 'import os, sys; print(os.path.realpath(sys.executable))'; }
