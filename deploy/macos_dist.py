#!/usr/bin/env python3
"""Adds the plugin for macOS on arm64 to the files of a release, if it needs only the system's libraries."""

import argparse
import hashlib
import json
import pathlib
import shutil
import subprocess
import tarfile
import tempfile

import yaml

LICENSE = pathlib.Path(__file__).resolve().parents[1] / "LICENSE"
SELECTOR = {"matchLabels": {"os": "darwin", "arch": "arm64"}}


def sha256(file: pathlib.Path) -> str:
    return hashlib.sha256(file.read_bytes()).hexdigest()


def check_libraries(program: pathlib.Path) -> None:
    lines = subprocess.check_output(["otool", "-L", program], text=True).splitlines()[1:]
    libraries = [line.strip().partition(" (")[0] for line in lines]
    if not libraries:
        raise SystemExit(f"otool lists no library for {program}; expected a program for macOS.")
    if others := [name for name in libraries if not name.startswith(("/usr/lib/", "/System/Library/"))]:
        raise SystemExit(f"{program} needs {', '.join(others)}; expected only libraries of macOS.")


def write_notices(environment: pathlib.Path, folder: pathlib.Path) -> None:
    lines = ["Packages from conda-forge whose code is in kubectl-ndp. Their licences are in licenses/.", ""]
    for record in sorted(environment.glob("conda-meta/*.json")):
        package = json.loads(record.read_text())
        lines.append(f"{package['name']:30} {package['version']:24} {package['license']}")
        shutil.copytree(f"{package['extracted_package_dir']}/info/licenses", folder / "licenses" / package["name"])
    (folder / "libraries.txt").write_text("\n".join(lines) + "\n")
    if LICENSE.exists():
        shutil.copy(LICENSE, folder)


def write_archive(archive: pathlib.Path, program: pathlib.Path, environment: pathlib.Path) -> None:
    with tempfile.TemporaryDirectory() as scratch:
        folder = pathlib.Path(scratch)
        write_notices(environment, folder)
        shutil.copy(program, folder / "kubectl-ndp")
        with tarfile.open(archive, "w:gz") as packed:
            for entry in sorted(folder.iterdir()):
                packed.add(entry, entry.name)


def update_checksums(listing: pathlib.Path, *files: pathlib.Path) -> None:
    sums = {name: digest for digest, name in map(str.split, listing.read_text().splitlines())}
    sums |= {file.name: sha256(file) for file in files}
    listing.write_text("".join(f"{sums[name]}  {name}\n" for name in sorted(sums)))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=pathlib.Path)
    parser.add_argument("environment", type=pathlib.Path, help="has the packages of deploy/macos-libraries.txt")
    parser.add_argument("dist", type=pathlib.Path, help="has kubectl-ndp.yaml and SHA256SUMS of the release")
    options = parser.parse_args()
    check_libraries(options.program)

    krew = options.dist / "kubectl-ndp.yaml"
    manifest = yaml.safe_load(krew.read_text())
    spec = manifest["spec"]
    archive = options.dist / f"kubectl-ndp-{spec['version'].removeprefix('v')}-darwin-arm64.tar.gz"
    write_archive(archive, options.program, options.environment)
    # A job that is retried finds its own entry.
    others = [platform for platform in spec["platforms"] if platform["selector"] != SELECTOR]
    downloads, slash, _ = others[0]["uri"].rpartition("/")
    spec["platforms"] = [*others, {"selector": SELECTOR, "uri": downloads + slash + archive.name,
                                   "sha256": sha256(archive), "bin": "kubectl-ndp"}]
    krew.write_text(yaml.safe_dump(manifest, sort_keys=False))
    update_checksums(options.dist / "SHA256SUMS", archive, krew)


if __name__ == "__main__":
    main()
