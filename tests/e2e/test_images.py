"""The table of images in docs/reference/cdi.md, with NVIDIA's real driver files and hook program.

Nothing computes: a client is served if it loads the right library.
"""

import functools
import os
import pathlib
import re
import shlex
import shutil

import pytest

from support import ROOT, realdriver
from support.containers.hard_images import BRANCH, COMPAT, LIB, DriverNode, make_base, make_layer
from support.containers.node import PROGRAMS
from support.containers.user_pods import make_libcuda
from support.sim.pods import APIS

CUDA_PATH = ("LD_LIBRARY_PATH=/usr/local/nvidia/lib:/usr/local/nvidia/lib64:/usr/local/cuda/lib64",)
# By the column of the table. tests/conformance shows that cdi-cri has the file of NVIDIA's generator.
WAYS = [[(api, "auto", True) for api in APIS], [(api, "auto", False) for api in APIS], [(APIS[0], "cdi-cri", True)]]


def python(code):
    return f"/usr/bin/python3 -ISc {shlex.quote('import ctypes as c; ' + code)}"


# Driver 535 has CUDA 12.2.
VERSION = python("v = c.c_int(); c.CDLL('libcuda.so.1').cuDriverGetVersion(c.byref(v)); print('CUDA', v.value)")
OF_NODE = "CUDA 12020"
# Triton's own function, without the rest of the package. sshd and sudo drop the variables.
TRITON = python("""import ast, functools, os, subprocess, types
knobs = types.SimpleNamespace(nvidia=types.SimpleNamespace(libcuda_path=os.getenv('TRITON_LIBCUDA_PATH')))
tree = ast.parse(open('/opt/triton_driver.py').read())
exec(ast.unparse(next(each for each in tree.body if getattr(each, 'name', '') == 'libcuda_dirs')))
print('found', os.path.exists(libcuda_dirs()[0] + '/libcuda.so.1'))""")
EGL = python("c.CDLL('libEGL.so.1').eglQueryString(None, 0x3055)")
# The node, the image, its variables, the command, and what that prints if it is served.
ROWS = {
    "a": ("Ubuntu", "CUDA 13", CUDA_PATH,
          python("print('error', c.CDLL('/opt/libcudart.so.13').cudaGetDeviceCount(c.byref(c.c_int())))"), "error 100"),
    "b": ("Ubuntu", "", CUDA_PATH, f"unset TRITON_LIBCUDA_PATH LD_LIBRARY_PATH; {TRITON}", "found True"),
    "c": ("Ubuntu", "", (), python("import ctypes.util; print('found', c.util.find_library('cuda'))"), "found libcuda"),
    "d": ("Ubuntu", "vLLM 0.9", ("LD_LIBRARY_PATH=/usr/local/cuda/lib64",), VERSION, OF_NODE),
    # The driver logs each profile that it reads, and then its errors.
    "e": ("Ubuntu", "", ("__GL_APPLICATION_PROFILE_LOG=1",),
          f"{EGL}; grep -rho 'EGLVisible[^]]*' /etc/nvidia | tr -d ' '",
          '.conf\nEGLVisibleDGPUDevices",0x1\n'),
    "f": ("Ubuntu", "", (), f"test -c /dev/dri/renderD* && load /{LIB}/gbm/nvidia-drm_gbm.so && echo loaded", "loaded"),
    "g": ("Ubuntu", "vLLM 0.15", CUDA_PATH, VERSION, OF_NODE),
    "h": ("Ubuntu", "driver package", (), VERSION, OF_NODE),
    "i": ("Debian", "", (), f"/lib64/ld-linux* --inhibit-cache {VERSION}", OF_NODE),
    "j": ("Debian", "", (), "ld.bfd -shared -lcuda -o /dev/null && echo linked", "linked"),
    "k": ("Ubuntu", "", (), "load /usr/lib64/libcuda.so.1 && echo loaded", "loaded"),
}


class Lab:
    def __init__(self, folder):
        self.base = make_base(folder / "base")
        make_libcuda(old := folder / "old.so")  # Debian has no driver before 535
        own = "usr/local/cuda-12/compat/libcuda.so.525.60.13"
        self.layers = {
            "vLLM 0.9": make_layer(folder / "d", own, old, cached=True),
            "vLLM 0.15": make_layer(folder / "g", own, old, cached=True, conf="00-cuda-compat.conf"),
            "driver package": make_layer(folder / "h", f"{LIB}/libcuda.so.{realdriver.version('550')}",
                                         realdriver.root("550") / realdriver.LIBRARIES / "libcuda.so.1")}
        for file in COMPAT.glob("libcuda.so.*.*"):
            self.layers["CUDA 13"] = make_layer(folder / "a", f"usr/local/cuda-13/compat/{file.name}", file)
        self.nodes = {like: DriverNode(folder / like, like) for like in ["Ubuntu", "Debian"]}
        self.nodes["GeForce"] = DriverNode(folder / "GeForce", "Ubuntu", "desktop")
        self.edits = functools.cache(lambda like, way: self.nodes[like].hand_out(*way))

    def run(self, way, like, image, env, script, runtime="runc"):
        if image and image not in self.layers:
            pytest.skip("the libcuda of CUDA 13 needs micromamba")
        layers = [self.layers[image], self.base] if image else [self.base]
        said = self.nodes[like].start(self.edits(like, way), layers, f"exec 2>&1; echo started; {script}", env, runtime)
        print(way, said[:3000])
        return said


@pytest.fixture(scope="module")
def lab():
    folder = pathlib.Path(os.environ["NDP_E2E_DIR"], "lab")
    yield Lab(folder)
    shutil.rmtree(folder)


@pytest.mark.parametrize("row", ROWS)
def test_the_table_of_the_manual(lab, row):
    (line,) = re.findall(rf"^\| {row}\. .*", (ROOT / "docs/reference/cdi.md").read_text(), re.M)
    shown = [cell.strip() == "ok" for cell in line.split("|")[2:-1]]
    *how, served = ROWS[row]
    said = [[lab.run(way, *how) for way in column] for column in WAYS]
    assert all("started" in each for column in said for each in column)
    assert [{served in each for each in column} for column in said] == [{each} for each in shown]
    assert shown[0], "with the hook program, every row passes"
    assert shown[1] or row in "bcd", "mounts alone keep what they have served"


@pytest.mark.parametrize("way", WAYS[0] + WAYS[1], ids=str)
def test_usual_clients_load_the_driver(lab, way):
    ffmpeg = "ffmpeg -v trace -f lavfi -i nullsrc -frames 1 -c:v h264_nvenc -f null - 2>&1 | grep 'Loaded lib'"
    said = lab.run(way, "Debian", "", (), f"{ffmpeg}; {TRITON}; {VERSION}; LD_DEBUG=libs {EGL} 2>&1 | grep "
                                          "'calling init'")
    wanted = ["Loaded lib: libcuda.so.1", "Loaded lib: libnvidia-encode.so.1", "found True", OF_NODE,
              f"libnvidia-glsi.so.{realdriver.version(BRANCH)}"]
    assert [each for each in wanted if each not in said] == []


@pytest.mark.parametrize("way", WAYS[0] + WAYS[1], ids=str)
def test_a_geforce_never_gets_the_libcuda_of_the_image(lab, way):
    assert OF_NODE in lab.run(way, "GeForce", "CUDA 13", CUDA_PATH, VERSION)


@pytest.mark.parametrize("way", WAYS[0] + WAYS[2], ids=str)
def test_only_nvidias_way_fails_with_its_hooks(lab, way):
    wanted = way in WAYS[0]
    crun = PROGRAMS.parent / "bookworm/usr/bin/crun"
    assert (OF_NODE if wanted else "error executing hook") in lab.run(way, "Ubuntu", "", (), VERSION, crun)
    hook = lab.nodes["Ubuntu"].hook
    removed = hook.rename(hook.with_name("removed"))
    try:
        assert (OF_NODE in lab.run(way, "Ubuntu", "", (), VERSION)) == wanted
    finally:
        removed.rename(hook)
