"""Where the image's archive is, and which architectures it has."""

import os

from support import ROOT

IMAGES = ROOT / "build/image"
# If it is set, the archive is that of `make native-image`.
ONLY = os.environ.get("NDP_IMAGE_ARCH")
ARCHITECTURES = [ONLY] if ONLY else ["amd64", "arm64"]
