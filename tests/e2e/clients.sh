#!/usr/bin/env bash
# Puts what test_images.py needs into build/clients, unless it is there: the graphics and video libraries of
# driver 535, CUDA 13's runtime and its newer libcuda, and the file with which Triton looks for libcuda.
set -euo pipefail
cd "$(dirname "$0")/../.."

out=build/clients
exec 9>"$out.lock"
flock 9
cmp -s tests/e2e/clients.sh "$out/complete" && exit 0
rm -rf "$out"
tools/unpack-debs.sh --non-free bookworm "$(dpkg --print-architecture)" "$out/graphics" \
  libegl-nvidia0 libnvidia-eglcore libnvidia-glvkspirv libnvidia-allocator1 nvidia-egl-common libnvidia-encode1 libnvcuvid1
build/venv/bin/pip install --quiet --disable-pip-version-check --no-deps --no-compile --target "$out/wheels" \
  nvidia-cuda-runtime==13.0.96 triton==3.9.0
mv "$out/wheels/nvidia/cu13/lib/libcudart.so.13" "$out"
mv "$out/wheels/triton/backends/nvidia/driver.py" "$out/triton_driver.py"
rm -r "$out/wheels"
if command -v micromamba >/dev/null; then
  micromamba create --quiet --yes --no-deps --override-channels --channel conda-forge --prefix "$PWD/$out/compat" \
    cuda-compat-impl=595.45.04
fi
cp tests/e2e/clients.sh "$out/complete"
