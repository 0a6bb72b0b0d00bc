#!/usr/bin/env python3
"""Writes the image of examples/simulator: the files of ndp's image, which must be built first, and the simulator.

Usage: deploy/simulator-image.py ARCH=CMAKE_FOLDER...
"""

import os
import pathlib
import shutil
import sys

from image import build

OUT = build.ROOT / "build/simulator-image"


def lay_out(arch: str, folder: str) -> pathlib.Path:
    root = OUT / arch
    shutil.rmtree(root, ignore_errors=True)
    shutil.copytree(build.OUT / arch, root, symlinks=True)
    build.output("cmake", "--install", f"{folder}/sim", "--prefix", "/usr", "--strip",
                 env=os.environ | {"DESTDIR": str(root)})
    shutil.copy(build.ROOT / "deploy/image/ndp-sim-node.sh", root / "usr/bin/ndp-sim-node")
    return root


def main(arguments: list[str]) -> None:
    if not arguments or not all("=" in argument for argument in arguments):
        sys.exit(__doc__)
    os.umask(0o022)
    roots = {arch: lay_out(arch, folder) for arch, folder in (argument.split("=", 1) for argument in arguments)}
    name = build.archive_of(list(roots)).name.replace("ndp-", "ndp-simulator-")
    build.write_archive(roots, f"localhost/ndp-simulator:{build.VERSION}", OUT / name)


if __name__ == "__main__":
    main(sys.argv[1:])
