# shellcheck shell=bash
# For the scripts that compile Kubernetes. With the same flags, what several need is compiled once.

# The header of NVIDIA's bindings marks half of NVML as deprecated.
export CGO_CFLAGS="${CGO_CFLAGS:--O2 -g} -Wno-deprecated-declarations"
# These programs take longer to compile than the tests run, so no inlining and no debug data.
export GOFLAGS="${GOFLAGS:-} '-gcflags=all=-l -dwarf=false'"
# The compiler then needs a tenth less processor time.
export GOGC=off GOMEMLIMIT=1500MiB GO19CONCURRENTCOMPILATION=0
