#!/usr/bin/env python3
"""Writes the container image as an OCI archive, without a base image.

Usage: deploy/image/build.py ARCH=CMAKE_FOLDER...    (this machine's architecture first)

  make image          writes build/image/ndp-VERSION.tar, for amd64 and arm64
  make native-image   writes build/image/ndp-VERSION-ARCH.tar, for this machine alone, in seconds

Both are named localhost/ndp:VERSION inside; build/image/reference says so. docs/install.md has more.
"""

import gzip
import hashlib
import io
import json
import os
import pathlib
import re
import shutil
import subprocess
import sys
import tarfile
import time
from urllib.parse import quote

ROOT = pathlib.Path(__file__).parents[2]
OUT = ROOT / "build/image"
LICENSE = ROOT / "LICENSE"
ARCHIVE = OUT / "archive"  # its files, as an OCI image layout

# As in the image of NVIDIA's plugin: its manifests rely on them.
ENVIRONMENT = [
    "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
    "NVIDIA_VISIBLE_DEVICES=all",
    "NVIDIA_DRIVER_CAPABILITIES=compute,utility",
    "NVIDIA_DISABLE_REQUIRE=true",
]

# Debian's packages in the image, with their main licence. base-files has the folders, the texts of
# licences and /etc/debian_version, by which NVIDIA's runtime decides where the driver's libraries
# go. glibc loads libgcc_s when a thread is cancelled.
GCC_LICENCE = "GPL-3.0-or-later WITH GCC-exception-3.1"
INSTALLED = {
    "base-files": "GPL-2.0-or-later",
    "busybox": "GPL-2.0-only",
    "gcc-12-base": GCC_LICENCE,
    "libc6": "LGPL-2.1-or-later",
    "libgcc-s1": GCC_LICENCE,
    "pci.ids": "BSD-3-Clause",
}
RUNTIME = pathlib.Path("usr/share/doc/libstdc++")
# The packages whose code is in our programs.
LINKED = {
    "libabsl-dev": "Apache-2.0",
    "libc-ares-dev": "MIT",
    "libcli11-dev": "BSD-3-Clause",
    "libevent-dev": "BSD-3-Clause",
    "libfmt-dev": "MIT",
    "libgrpc++-dev": "Apache-2.0",
    "libgrpc-dev": "Apache-2.0",
    "libprotobuf-dev": "BSD-3-Clause",
    "libre2-dev": "BSD-3-Clause",
    "libssl-dev": "Apache-2.0",
    "libtomlplusplus-dev": "MIT",
    "libyaml-cpp-dev": "MIT",
    "nlohmann-json3-dev": "MIT",
    "zlib1g-dev": "Zlib",
}


def output(*command: str | pathlib.Path, **options) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, cwd=ROOT, **options).stdout


VERSION = re.search(r"project\(ndp VERSION (\S+)", (ROOT / "CMakeLists.txt").read_text())[1]
REFERENCE = f"localhost/ndp:{VERSION}"
COMMIT = output("git", "describe", "--always", "--dirty", "--abbrev=40", "--exclude=*").strip()
# Every time in the image is that of the commit, so that the same files give the same digest.
SECONDS = int(os.environ.get("SOURCE_DATE_EPOCH") or output("git", "log", "-1", "--format=%ct"))
CREATED = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(SECONDS))


def dpkg_query(root: pathlib.Path, *arguments: str) -> str:
    return output("dpkg-query", f"--admindir={root}/var/lib/dpkg", *arguments)


def lay_out(arch: str, build: str) -> pathlib.Path:
    """The files of the image, as a folder."""
    root = OUT / arch
    output("tools/unpack-debs.sh", arch, root, *INSTALLED)
    # Labels need the names of NVIDIA's devices only.
    pci_ids = root / "usr/share/misc/pci.ids"
    nvidia_ids = re.search(rb"^10de .*\n([\t#].*\n)*", pci_ids.read_bytes(), re.MULTILINE)[0]
    for path in [*root.glob("usr/lib/*/gconv"), *root.glob("lib/*/libmvec.so.1"),
                 *(path for path in root.glob("usr/share/*") if path.name not in ("doc", "common-licenses")),
                 *(path for path in root.glob("usr/share/doc/*/*") if path.name != "copyright")]:  # fmt: skip
        shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)
    pci_ids.parent.mkdir()
    pci_ids.write_bytes(nvidia_ids)

    output("cmake", "--install", build, "--prefix", "/usr", "--strip", "--component", "ndp",
           env=os.environ | {"DESTDIR": str(root)})  # fmt: skip
    (root / "var/run").rmdir()
    (root / "var/run").symlink_to("/run")
    (root / "etc/ld.so.conf").write_text("include /etc/ld.so.conf.d/*.conf\n")
    (root / "etc/passwd").write_text("root:x:0:0:root:/root:/bin/sh\nnobody:x:65534:65534:nobody:/:/bin/false\n")
    (root / "etc/group").write_text("root:x:0:\nnogroup:x:65534:\n")

    add_linked_packages(root, arch, build)
    (root / "usr/share/doc/ndp").mkdir()
    (root / "usr/share/doc/ndp/packages.spdx.json").write_text(json.dumps(list_packages(root, arch), indent=1))
    if LICENSE.exists():
        shutil.copyfile(LICENSE, root / "usr/share/doc/ndp/LICENSE")
    return root


def add_linked_packages(root: pathlib.Path, arch: str, build: str) -> None:
    """Adds them to dpkg's status file, which security scanners read, and their licences."""
    libraries = ROOT / f"build/{arch}-libraries"  # only there if compiled on another architecture
    origin = libraries if libraries.exists() else pathlib.Path("/")
    add_runtime(root, (ROOT / build / "libstdcxx-version.txt").read_text().strip())
    with (root / "var/lib/dpkg/status").open("a") as status:
        for package in LINKED:
            status.write(dpkg_query(origin, "-s", package) + "\n")
            (root / "usr/share/doc" / package).mkdir()
            shutil.copy(f"/usr/share/doc/{package}/copyright", root / "usr/share/doc" / package)


def add_runtime(root: pathlib.Path, version: str) -> None:
    """GCC 16 is no package of Debian 12, but its libstdc++ has the licence that Debian's GCC has."""
    (root / RUNTIME).mkdir()
    (root / RUNTIME / "version").write_text(version + "\n")
    shutil.copy(root / "usr/share/doc/gcc-12-base/copyright", root / RUNTIME)


def list_packages(root: pathlib.Path, arch: str, only_linked: bool = False) -> dict:
    """The SPDX document about the image's packages and libraries, or about the part that is in our programs."""
    suffix = "-programs" if only_linked else ""
    packages = [{"name": "ndp", "SPDXID": "SPDXRef-ndp", "versionInfo": VERSION, "downloadLocation": "NOASSERTION"}]
    # Debian's advisories name a release and a source package. Trivy finds the release by the prefix of this ID,
    # and the source by the wording of sourceInfo.
    system, release = "SPDXRef-OperatingSystem-debian", (root / "etc/debian_version").read_text().strip()
    packages.append({"name": "debian", "SPDXID": system, "versionInfo": release, "downloadLocation": "NOASSERTION",
                     "primaryPackagePurpose": "OPERATING-SYSTEM"})  # fmt: skip
    relationships = [("SPDXRef-DOCUMENT", "DESCRIBES", "SPDXRef-ndp"), ("SPDXRef-ndp", "DEPENDS_ON", system)]
    fields = "${Package};${Version};${Architecture};${source:Package} ${source:Version}\n"
    for line in dpkg_query(root, "-W", "-f", fields).splitlines():
        name, version, package_arch, source = line.split(";")
        if only_linked and name in INSTALLED:
            continue
        purl = f"pkg:deb/debian/{quote(name)}@{quote(version)}?arch={package_arch}&distro=debian-{release}"
        packages.append({
            "name": name,
            "SPDXID": "SPDXRef-" + name.replace("+", "-"),
            "versionInfo": version,
            "supplier": "Organization: Debian",
            "downloadLocation": "NOASSERTION",
            "licenseDeclared": (INSTALLED | LINKED)[name],
            "sourceInfo": f"built package from: {source}",
            "externalRefs": [{"referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl", "referenceLocator": purl}],
        })  # fmt: skip
        relationships.append((system, "CONTAINS", packages[-1]["SPDXID"]))
        if name not in INSTALLED:
            relationships.append(("SPDXRef-ndp", "STATIC_LINK", packages[-1]["SPDXID"]))
    version = (root / RUNTIME / "version").read_text().strip()
    packages.append({
        "name": RUNTIME.name,
        "SPDXID": "SPDXRef-libstdcxx",
        "versionInfo": version,
        "supplier": "Organization: Free Software Foundation",
        "downloadLocation": "NOASSERTION",
        "licenseDeclared": GCC_LICENCE,
        "sourceInfo": f"built package from: gcc {version}",
        "externalRefs": [{"referenceCategory": "PACKAGE-MANAGER", "referenceType": "purl",
                          "referenceLocator": f"pkg:generic/gcc@{version}"}],
    })  # fmt: skip
    relationships.append(("SPDXRef-ndp", "STATIC_LINK", packages[-1]["SPDXID"]))
    return {
        "spdxVersion": "SPDX-2.3",
        "dataLicense": "CC0-1.0",
        "SPDXID": "SPDXRef-DOCUMENT",
        "name": f"ndp-{VERSION}-{arch}{suffix}",
        "documentNamespace": f"urn:ndp:{VERSION}:{COMMIT}:{arch}{suffix}",
        "creationInfo": {"created": CREATED, "creators": ["Tool: deploy/image/build.py"]},
        "packages": packages,
        "relationships": [dict(zip(("spdxElementId", "relationshipType", "relatedSpdxElement"), relationship))
                          for relationship in relationships],
    }  # fmt: skip


def pack(folder: pathlib.Path) -> bytes:
    """A tar file of what is in the folder, the same wherever and whenever it is made."""

    def normal(entry: tarfile.TarInfo) -> tarfile.TarInfo:
        entry.uid = entry.gid = 0
        entry.uname = entry.gname = ""
        entry.mtime = SECONDS
        return entry

    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as archive:
        for path in sorted(folder.iterdir()):
            archive.add(path, path.name, filter=normal)
    return out.getvalue()


def add_blob(media_type: str, content: bytes | dict) -> dict:
    """Adds a file to the archive; returns the descriptor that others refer to it by."""
    data = content if isinstance(content, bytes) else json.dumps(content).encode()
    digest = hashlib.sha256(data).hexdigest()
    (ARCHIVE / "blobs/sha256" / digest).write_bytes(data)
    return {"mediaType": f"application/vnd.oci.image.{media_type}", "digest": f"sha256:{digest}", "size": len(data)}


def add_image(arch: str, root: pathlib.Path, docker_name: str) -> tuple[dict, dict]:
    """Adds the image of one architecture; returns its manifest's descriptor, and how docker lists it."""
    files = pack(root)
    config = add_blob("config.v1+json", {
        "created": CREATED,
        "architecture": arch,
        "os": "linux",
        "config": {
            "User": "0:0",
            "Env": ENVIRONMENT,
            "Entrypoint": ["nvidia-device-plugin"],
            "WorkingDir": "/",
            "Labels": {"org.opencontainers.image.title": "ndp", "org.opencontainers.image.version": VERSION,
                       "org.opencontainers.image.revision": COMMIT},
        },
        "rootfs": {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(files).hexdigest()]},
    })  # fmt: skip
    # gzip and not zstd: every runtime reads it.
    layer = add_blob("layer.v1.tar+gzip", gzip.compress(files, compresslevel=6, mtime=0))
    print(f"{arch}: {layer['size'] / 1e6:.1f} MB compressed, {len(files) / 1e6:.1f} MB on disk")
    manifest = {"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "config": config, "layers": [layer]}  # fmt: skip
    config_path, layer_path = ("blobs/" + blob["digest"].replace(":", "/") for blob in (config, layer))
    return (add_blob("manifest.v1+json", manifest) | {"platform": {"architecture": arch, "os": "linux"}},
            {"Config": config_path, "RepoTags": [docker_name], "Layers": [layer_path]})  # fmt: skip


def archive_of(architectures: list[str]) -> pathlib.Path:
    return OUT / f"ndp-{VERSION}{'-' + architectures[0] if len(architectures) == 1 else ''}.tar"


def write_archive(roots: dict[str, pathlib.Path], reference: str, archive: pathlib.Path) -> None:
    shutil.rmtree(ARCHIVE, ignore_errors=True)
    (ARCHIVE / "blobs/sha256").mkdir(parents=True)
    images, docker_images = zip(*(add_image(arch, root, reference if len(roots) == 1 else f"{reference}-{arch}")
                                  for arch, root in roots.items()))  # fmt: skip
    index = add_blob("index.v1+json", {
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.index.v1+json",
        "manifests": images,
    })  # fmt: skip
    names = {"io.containerd.image.name": reference, "org.opencontainers.image.ref.name": reference}
    (ARCHIVE / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [index | {"annotations": names}]}))
    (ARCHIVE / "oci-layout").write_text(json.dumps({"imageLayoutVersion": "1.0.0"}))
    # Docker reads this file unless it uses containerd's image store. One name has one architecture there.
    (ARCHIVE / "manifest.json").write_text(json.dumps(docker_images))

    archive.write_bytes(pack(ARCHIVE))
    print(f"{archive.relative_to(ROOT)}: {reference}@{index['digest']}")


def main(arguments: list[str]) -> None:
    if not arguments or not all("=" in argument for argument in arguments):
        sys.exit(__doc__)
    os.umask(0o022)
    roots = {arch: lay_out(arch, folder) for arch, folder in (argument.split("=", 1) for argument in arguments)}
    # Debian's busybox has the same commands for every architecture; the first one runs here.
    applets = output(next(iter(roots.values())) / "bin/busybox", "--list").split()
    for root in roots.values():
        for applet in applets:
            if not (root / "bin" / applet).exists():
                (root / "bin" / applet).symlink_to("busybox")
        # The GPU Operator up to 25.3 starts its scripts with bash. They need no more than busybox's shell has.
        (root / "bin/bash").write_text('#!/bin/sh\nexec /bin/sh "$@"\n')
        (root / "bin/bash").chmod(0o755)

    write_archive(roots, REFERENCE, archive_of(list(roots)))
    (OUT / "reference").write_text(REFERENCE + "\n")


if __name__ == "__main__":
    main(sys.argv[1:])
