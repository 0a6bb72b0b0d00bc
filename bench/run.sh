#!/usr/bin/env bash
# `make bench`: the micro benchmarks of single functions, then the whole program on simulated nodes
# (tests/bench), which prints one table of all. OTHER=<program> adds another device plugin to it.
# docs/dev/performance.md explains the lines.
set -euo pipefail
export OTHER=${OTHER:+$(realpath -m "$OTHER")}
export OTHER_GFD=${OTHER_GFD:+$(realpath -m "$OTHER_GFD")}
cd "$(dirname "$0")/.."

# Each takes about ten seconds. The limit allows for a busy machine.
readonly limit_s=90
results=build/bench
mkdir -p "$results"
rm -f "$results"/*.json

for benchmark in build/release/bin/*_bench; do
  [[ -x "$benchmark" ]] || continue
  name=${benchmark##*/}
  echo "== $name"
  rc=0
  timeout --kill-after=5 "$limit_s" "$benchmark" --benchmark_color=false \
    --benchmark_min_time=0.1 --benchmark_out="$results/$name.json" --benchmark_out_format=json || rc=$?
  case $rc in
    0) ;;
    124 | 137) echo "bench: $name did not end within $limit_s s: its lines are missing below" ;;
    *) echo "bench: $name failed with exit status $rc: its lines are missing below" ;;
  esac
  ((rc == 0)) || rm -f "$results/$name.json"
done
echo "== kubectl ndp"
bench/kubectl_bench.py || echo "bench: kubectl ndp has missed a target, or was not measured"
echo "== DRA with many devices"
bench/dra_bench.py || echo "bench: DRA has missed a target, or was not measured"
echo "== all metrics, with 80 pods"
bench/pod_use_bench.py || echo "bench: the metrics have missed a target, or were not measured"
echo "== each strategy at rest"
bench/rest_bench.py || echo "bench: cdi-mounts has missed its target at rest, or was not measured"
echo "== a reset that waits for a pod"
bench/reset_bench.py || echo "bench: the reset has missed its target, or was not measured"
echo "== the real NVML"
bench/real_nvml_bench.py || echo "bench: the real NVML was not measured"
echo "== the program on simulated nodes"
exec tests/bench/run.sh
