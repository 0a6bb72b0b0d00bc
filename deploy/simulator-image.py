#!/usr/bin/env python3
"""Writes the image of examples/simulator: the files of ndp's image, which must be built first, and the simulator.

Usage: deploy/simulator-image.py ARCH=CMAKE_FOLDER
"""

import os
import shutil
import sys

from image import build


def main(arch: str, folder: str) -> None:
    os.umask(0o022)
    root = build.ROOT / "build/simulator-image" / arch
    shutil.rmtree(root, ignore_errors=True)
    shutil.copytree(build.OUT / arch, root, symlinks=True)
    build.output("cmake", "--install", f"{folder}/sim", "--prefix", "/usr", "--strip",
                 env=os.environ | {"DESTDIR": str(root)})
    shutil.copy(build.ROOT / "deploy/image/ndp-sim-node.sh", root / "usr/bin/ndp-sim-node")
    build.write_archive({arch: root}, f"localhost/ndp-simulator:{build.VERSION}",
                        root.parent / f"ndp-simulator-{build.VERSION}-{arch}.tar")


if __name__ == "__main__":
    if len(sys.argv) != 2 or "=" not in sys.argv[1]:
        sys.exit(__doc__)
    main(*sys.argv[1].split("=", 1))
