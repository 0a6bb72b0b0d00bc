"""The table of images in docs/reference/cdi.md, with NVIDIA's real driver files and hook program.

Nothing computes: a client is served if it loads the right library.
"""

import ast
import functools
import os
import pathlib
import re
import shlex
import shutil

import pytest

from support import ROOT, realdriver
from support.containers.hard_images import (
    BRANCH,
    COMPAT,
    CRUN,
    GENERATOR,
    LIB,
    DriverNode,
    copy,
    make_base,
    make_layer,
    make_newer_packages,
)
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
PACKAGED = ["libcuda.so.1", "libnvidia-ml.so.1", "libnvidia-encode.so.1", "libnvcuvid.so.1", "libEGL_nvidia.so.0"]
OF_IMAGE = python(f"print('of the image:', [name for name in {PACKAGED} if hasattr(c.CDLL(name), 'of_image')])")
NONE_OF_IMAGE = "of the image: []"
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
    "l": ("Ubuntu", "toolkit", (), "/opt/nvidia-ctk cdi generate | grep hostPath:.*libcuda",
          f"hostPath: /{LIB}/libcuda.so.{realdriver.version(BRANCH)}"),
    "m": ("Ubuntu", "", (), f"cd /{LIB} && ln -sf libcuda.so.1 libcuda.so && load libcuda.so && echo linked", "linked"),
    "o": ("Ubuntu", f"packages in {LIB}", (), OF_IMAGE, NONE_OF_IMAGE),
    "p": ("Ubuntu", "driver package", (f"LD_LIBRARY_PATH=/{LIB}",), VERSION, OF_NODE),
}
AS_ROOT = "lm"
# gVisor passes 128 files to a container, and a plain pod needs ten of them.
GVISORS_MOUNTS = 118
EXACT = ("dra", "auto", True, "--cdi-feature-flags=nvidia-layout-for-claims")
# The default of 0.6 had no links. That of 0.5 was NVIDIA's file.
EARLIER = [(APIS[0], "auto", True, "--cdi-disable-hooks=create-symlinks"), *WAYS[2]]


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
        for number, directory in enumerate([LIB, "usr/lib64"]):
            self.layers[f"packages in {directory}"] = make_newer_packages(folder / f"o{number}", directory, PACKAGED)
        self.layers["toolkit"] = folder / "l"
        copy(GENERATOR / "nvidia-ctk", folder / "l/opt/nvidia-ctk")
        self.layers["one directory"] = folder / "linked"
        self.nodes = {like: DriverNode(folder / like, like) for like in ["Ubuntu", "Debian", "RHEL"]}
        self.nodes["GeForce"] = DriverNode(folder / "GeForce", "Ubuntu", "desktop")
        self.nodes["whole"] = DriverNode(folder / "whole", "Ubuntu").complete_driver()
        self.edits = functools.cache(lambda like, way, crun=False: self.nodes[like].hand_out(*way, crun=crun))
        # Its /usr/lib64 is a link, and so holds the loader.
        copy(next(self.base.glob("**/ld-linux*")), folder / "linked" / LIB / next(self.base.glob("**/ld-linux*")).name)
        (folder / "linked/usr/lib64").symlink_to(f"/{LIB}")

    def run(self, way, like, image, env, script, runtime="runc", as_root=False, knows_crun=False):
        if image and image not in self.layers:
            pytest.skip("the libcuda of CUDA 13 needs micromamba")
        layers = [self.layers[image], self.base] if image else [self.base]
        edits = self.edits(like, way, True) if knows_crun else self.edits(like, way)
        said = self.nodes[like].start(edits, layers, f"exec 2>&1; echo started; {script}", env, runtime, as_root)
        print(way, said[:3000])
        return said


@pytest.fixture(scope="module")
def lab():
    folder = pathlib.Path(os.environ["NDP_E2E_DIR"], "lab")
    yield Lab(folder)
    shutil.rmtree(folder)


def shown_in(row):
    (line,) = re.findall(rf"^\| {row}\. .*", (ROOT / "docs/reference/cdi.md").read_text(), re.M)
    return [cell.strip() == "ok" for cell in line.split("|")[2:-1]]


@pytest.mark.parametrize("row", ROWS)
def test_the_table_of_the_manual(lab, row):
    shown = shown_in(row)
    *how, served = ROWS[row]
    said = [[lab.run(way, *how, as_root=row in AS_ROOT) for way in column] for column in WAYS]
    assert all("started" in each for column in said for each in column)
    assert [{served in each for each in column} for column in said] == [{each} for each in shown]
    assert shown[0], "with the hook program, every row passes"
    assert shown[1] or row in "bcdlm", "mounts alone keep what they have served"


@pytest.mark.parametrize("directory", [LIB, "usr/lib64"])
@pytest.mark.parametrize("like", ["Ubuntu", "Debian", "RHEL"])
def test_newer_driver_packages_in_the_image_lose_on_each_kind_of_node(lab, like, directory):
    script = f"{OF_IMAGE}; LD_LIBRARY_PATH=/{directory} {OF_IMAGE}"
    assert lab.run(WAYS[0][0], like, f"packages in {directory}", (), script).count(NONE_OF_IMAGE) == 2


def test_a_whole_driver_leaves_room_in_gvisor(lab):
    counts = [[len(lab.edits("whole", way)["mounts"]) for way in column] for column in WAYS]
    print(counts)
    assert [{each <= GVISORS_MOUNTS for each in column} for column in counts] == [{each} for each in shown_in("n")]
    assert shown_in("n")[0]


@pytest.mark.parametrize("as_root", [False, True], ids=["read-only", "writable"])
@pytest.mark.parametrize("row", ROWS)
def test_with_an_older_crun_no_cell_fails_that_an_earlier_default_passed(lab, row, as_root):
    *how, served = ROWS[row]
    said = [lab.run(way, *how, CRUN, as_root, knows_crun=True) for way in WAYS[0]]
    assert all("started" in each for each in said)
    if not all(served in each for each in said):
        assert not as_root, "its hooks work if the root is writable"
        assert not any(served in lab.run(way, *how, CRUN) for way in EARLIER)


# What a container has: the file behind each mount or the target of each link, the variables, and the loader's cache.
LOOK = python(r"""import os, re
found = {f'${name}': value for name, value in os.environ.items()}
mounts = {line.split()[4] for line in open('/proc/self/mountinfo')}
for folder, folders, files in os.walk('/'):
    folders[:] = set(folders) - {'proc', 'python3.11'}
    for path in [os.path.join(folder, name) for name in folders + files]:
        it = os.lstat(path)
        if os.path.islink(path):
            found[path] = 'link to ' + os.readlink(path)
        elif path.startswith('/dev/') and it.st_rdev:
            found[path] = f'device {it.st_rdev}'
        elif not os.path.isdir(path):
            name = re.sub(r'(nvcr|compat)-.*conf', r'\1.conf', path)
            found[name] = f'mount {it.st_ino}' if path in mounts else 'file'
for name in set(re.findall(r'(lib\S+) .*=>', os.popen('/sbin/ldconfig -p').read())):
    found['cache has ' + name] = 'yes'
print(found)""")
COMPUTE = r"(libcuda.so.1|libnvidia-ml.so.1|libnvidia-nvvm.so.4|libnvidia-ptxjitcompiler.so.1)"
# All that we add to NVIDIA's container, and all that we change in it. docs/dev/internals.md says why.
ADDED = {rf"/usr/lib(64)?/{COMPUTE}": "mount", rf"/(usr/lib64|{LIB})/(gbm/|vdpau/)?[^/]*\.so[.\d]*": "link",
         r"/usr/local/ndp/(bin|lib64)/[^/]*": "link", r"/etc/ld.so.conf.d/00-container-driver.conf": "mount",
         r"/usr/bin/nvidia-cuda-mps-server": "mount", r"\$TRITON_LIBCUDA_PATH": "/usr/lib64",
         r"\$NDP_VISIBLE_DEVICES": "GPU-", r"cache has lib(nv|cuda).*\.so": "yes"}
CHANGED = {rf"/usr/lib64/{COMPUTE}": "mount"}


@pytest.mark.parametrize("like", ["Ubuntu", "Debian", "RHEL", "whole"])
def test_a_container_has_all_that_nvidias_generator_gives_it(lab, like):
    def differences(way):
        ours = ast.literal_eval(node.start(lab.edits(like, way), [lab.base], LOOK).splitlines()[-1])
        return {key: ours.get(key, "missing") for key in ours | theirs if ours.get(key) != theirs.get(key)}

    node = lab.nodes[like]
    theirs = ast.literal_eval(node.start(node.from_nvidias_generator(), [lab.base], LOOK).splitlines()[-1])
    libraries = f"/{node.libraries.relative_to(node.root)}"
    assert theirs[f"{libraries}/libcuda.so.1"] == f"link to libcuda.so.{realdriver.version(BRANCH)}"
    for way in WAYS[0]:
        assert {key: value for key, value in differences(way).items() if not any(
            re.fullmatch(pattern, key) and value.startswith(start)
            for pattern, start in (CHANGED if key in theirs else ADDED).items())} == {}
    for way in [EXACT, *WAYS[2]]:
        assert differences(way).keys() == {"$NDP_VISIBLE_DEVICES"}


@pytest.mark.parametrize("like", ["Ubuntu", "Debian", "RHEL"])
def test_an_image_may_link_one_directory_of_libraries_to_the_other(lab, like):
    script = f"load libnvidia-encode.so.1 && load libcuda.so && load /{LIB}/gbm/nvidia-drm_gbm.so && {VERSION}"
    assert OF_NODE in lab.run(WAYS[0][0], like, "one directory", (), script)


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


def test_an_older_crun_runs_nvidias_hooks_if_the_root_is_writable(lab):
    """tests/chart shows that each of ndp's containers has such a root, or no hooks."""
    how = WAYS[2][0], "Ubuntu", "", (), VERSION, CRUN
    assert OF_NODE in lab.run(*how, as_root=True)
    assert "error executing hook" in lab.run(*how)


@pytest.mark.parametrize("way", WAYS[0] + WAYS[2], ids=str)
def test_only_nvidias_way_fails_with_its_hooks(lab, way):
    wanted = way in WAYS[0]
    assert (OF_NODE if wanted else "error executing hook") in lab.run(way, "Ubuntu", "", (), VERSION, CRUN)
    hook = lab.nodes["Ubuntu"].hook
    removed = hook.rename(hook.with_name("removed"))
    try:
        assert (OF_NODE in lab.run(way, "Ubuntu", "", (), VERSION)) == wanted
    finally:
        removed.rename(hook)
