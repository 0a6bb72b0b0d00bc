"""The CUDA part of `ndp selftest` against NVIDIA's assembler, header and libcuda. No GPU runs the kernels."""

import json
import pathlib
import re
import subprocess

import pytest

from support import realdriver
from support.sim.node import BIN, LIMIT_S
from support.sim.selftest import CudaTrace

ROOT = pathlib.Path(__file__).parents[2]
CUDA = ROOT / "build/driver/cuda/nvidia"
ABI = (ROOT / "src/node/selftest/cuda_abi.h").read_text()


@pytest.mark.parametrize(("folder", "oldest", "newest"), [("cuda_nvcc", 35, 90), ("cu13", 75, 121)])
def test_ptxas_takes_each_kernel_of_the_program_for_every_gpu(node, tmp_path, folder, oldest, newest):
    node.up("dgx-h100", "--gpus", "1")
    trace = CudaTrace(node)
    trace.selftest()
    kernels = trace.ptx()
    assert len(kernels) == 13  # the first one, eleven units, and the memory
    ptxas = CUDA / folder / "bin/ptxas"
    gpus = sorted({(int(number), variant) for number, variant
                   in re.findall(r"'sm_(\d+)([a-z]?)'", subprocess.check_output([ptxas, "--help"], text=True))})
    assert (gpus[0][0], gpus[-1][0]) == (oldest, newest)
    for kernel in kernels:
        (tmp_path / "kernel.ptx").write_text(kernel)
        target, entry = re.search(r"\.target sm_(\d+)\n.*\.entry (\w+)", kernel, re.DOTALL).groups()
        for gpu in [f"sm_{number}{variant}" for number, variant in gpus if number >= int(target)]:
            subprocess.run([ptxas, f"--gpu-name={gpu}", "kernel.ptx", "-o", gpu], cwd=tmp_path, check=True)
            assert f".text.{entry}\0".encode() in (tmp_path / gpu).read_bytes()


def test_our_declarations_are_those_of_the_header(tmp_path):
    def compiles(header):
        (tmp_path / "selftest").mkdir(exist_ok=True)
        (tmp_path / "selftest/cuda_abi.h").write_text(header)
        return subprocess.run(["c++", "-std=c++23", "-fsyntax-only", f"-I{tmp_path}", f"-I{CUDA}/cuda_runtime/include",
                               ROOT / "tests/driver/cuda_abi_check.cc"], check=False).returncode == 0

    assert compiles(ABI)
    assert not compiles(ABI.replace("Address = unsigned long long", "Address = unsigned"))
    assert not compiles(ABI.replace("cuMemAlloc_v2", "cuMemAlloc"))


@pytest.mark.parametrize("branch", realdriver.BRANCHES)
def test_the_real_libcuda_gets_as_far_as_the_missing_gpu(node, branch):
    library = realdriver.root(branch) / realdriver.LIBRARIES / "libcuda.so.1"
    exported = re.findall(r" T (cu\w+)", subprocess.check_output(["nm", "-D", library], text=True))
    assert set(exported) > set(re.findall(r"CALL\((cu\w+)", ABI)) > {"cuInit"}

    node.up("pcie-t4", "--gpus", "1")
    realdriver.install(node, branch)
    done = subprocess.run([BIN / "ndp", "selftest", "-o", "json", f"--driver-root-ctr-path={node.root}",
                           f"--host-root={node.root}", f"--kubelet-socket={node.kubelet_dir}/kubelet.sock"],
                          stdout=subprocess.PIPE, timeout=5 * LIMIT_S, check=False)
    *before, kernel = json.loads(done.stdout)["checks"]
    assert done.returncode == 1 and {each["result"] for each in before} == {"passed"}
    assert (kernel["name"], kernel["message"]) == ("GPU 0 kernel", "cuInit: CUDA_ERROR_NO_DEVICE (100)")
    assert kernel["nextStep"].startswith("CUDA finds no GPU")
