"""What `make dist` has made."""

import hashlib
import json
import os
import re
import subprocess
import tarfile

import pytest
import yaml

from support.shipped.dist import ARCHITECTURES, DIST, HELM, VERSION, output

FILES = {"etc/ndp/config.yaml", "usr/bin/ndp", "usr/bin/ndp-kube", "usr/bin/kubectl-ndp",
         "usr/lib/systemd/system/ndp.service", "usr/lib/systemd/system/ndp-wait.service",
         "usr/share/man/man1/ndp.1.gz", "usr/share/bash-completion/completions/ndp"}
DOC = "usr/share/doc/ndp"
# The licence, the contact and the signature are the owner's to give. Static linking is intended.
LINTIAN_ALLOWED = {"no-copyright-file", "malformed-contact", "bogus-mail-host-in-debian-changelog", "embedded-library"}
RPMLINT_ALLOWED = {"no-signature", "no-packager-tag"}


def downloads(architectures):
    names = ["ndp-{v}-{a}.deb", "ndp-{v}-{a}.rpm", "ndp-{v}-{a}.tar.gz", "kubectl-ndp-{v}-linux-{a}.tar.gz",
             "libraries-{a}.txt", "libraries-{a}.spdx.json", "kubectl-ndp.yaml", "ndp-{v}.tgz", "SHA256SUMS",
             "ndp.yaml", "ndp-1.30.yaml", "ndp-observe.yaml", "ndp-simulator.yaml", "ndp-simulator-values.yaml"]
    ending = "-{v}-{a}.tar" if len(architectures) == 1 else "-{v}.tar"
    names += [f"ndp-image{ending}", f"ndp-simulator-image{ending}"]
    return {name.format(v=VERSION, a=arch) for name in names for arch in architectures}


def ask_rpm(file, folder, *question):
    return output("rpm", f"--dbpath={folder}/rpm", "--query", "--package", file, *question)


def test_the_checksums_cover_every_download():
    names = {file.name for file in DIST.iterdir()}
    assert names - {"LICENSE"} == downloads(ARCHITECTURES)
    assert set(re.findall(r"(.*): OK", output("sha256sum", "--check", "SHA256SUMS"))) == names - {"SHA256SUMS"}


def test_without_a_registry_the_chart_names_the_image_of_the_archive():
    manifests = output(HELM, "template", f"ndp-{VERSION}.tgz", "--namespace=kube-system")
    (index,) = json.loads(output("tar", "-xOf", f"ndp-image-{VERSION}.tar", "index.json"))["manifests"]
    assert set(re.findall(r"(?m)^ +image: (.*)", manifests)) == {index["annotations"]["io.containerd.image.name"]}


@pytest.mark.parametrize("file,image", [("ndp", "ndp"), ("ndp-1.30", "ndp"), ("ndp-observe", "ndp"),
                                        ("ndp-simulator", "ndp-simulator")])
def test_without_a_registry_a_manifest_names_the_image_of_its_archive(file, image):
    text = (DIST / f"{file}.yaml").read_text()
    (archive,) = DIST.glob(f"{image}-image-*.tar")
    (index,) = json.loads(output("tar", "-xOf", archive, "index.json"))["manifests"]
    assert set(re.findall(r"(?m)^ +image: (.*)", text)) == {index["annotations"]["io.containerd.image.name"]}
    assert "`make " not in text and "deploy/" not in text


@pytest.mark.parametrize("arch,rpm_arch,machine", [("amd64", "x86_64", "X86-64"), ("arm64", "aarch64", "AArch64")])
def test_all_formats_have_the_same_files(tmp_path, arch, rpm_arch, machine):
    deb, rpm, tar = sorted(DIST.glob(f"ndp-{VERSION}-{arch}.*"))
    root = tmp_path / "deb"
    output("dpkg", "--extract", deb, root)
    files = {str(path.relative_to(root)) for path in root.rglob("*") if not path.is_dir()}
    assert {file for file in files if not file.startswith(f"{DOC}/")} == FILES
    assert {name for name in output("tar", "tf", tar).split() if not name.endswith("/")} == files
    assert {name[1:] for name in ask_rpm(rpm, tmp_path, "--list").split()} == files | {
        "etc/ndp", DOC, f"{DOC}/licenses", f"{DOC}/reference"}
    assert ask_rpm(rpm, tmp_path, "--configfiles") == "/etc/ndp/config.yaml\n"
    assert ask_rpm(rpm, tmp_path, "--queryformat=%{ARCH} %{VERSION}") == f"{rpm_arch} {VERSION}"
    assert output("dpkg-deb", "--show", "--showformat=${Architecture} ${Version}", deb).startswith(f"{arch} {VERSION}-")
    for program in ["ndp", "ndp-kube"]:
        elf = output("readelf", "--file-header", "--version-info", root / "usr/bin" / program)
        assert machine in elf and max(map(int, re.findall(r"Name: GLIBC_2\.(\d+)", elf))) <= 34


def test_the_rpm_upgrades_one_of_an_earlier_release(tmp_path):
    """Those all had version 0.1.0, and the time of their commit. test_installed.py upgrades the .deb."""
    ours = ask_rpm(f"ndp-{VERSION}-amd64.rpm", tmp_path, "--queryformat=%{EVR}")
    assert output("rpm", "--eval", f"%{{lua:print(rpm.ver('{ours}') > rpm.ver('0.1.0-29991231235959'))}}") == "true\n"


@pytest.mark.parametrize("arch", ARCHITECTURES)
@pytest.mark.parametrize("archive,doc", [("ndp-{}-{}.tar.gz", DOC), ("kubectl-ndp-{}-linux-{}.tar.gz", "")])
def test_the_programs_come_with_the_licences_of_their_libraries(tmp_path, arch, archive, doc):
    output("tar", "-xf", archive.format(VERSION, arch), "-C", tmp_path)
    for suffix in ["txt", "spdx.json"]:
        assert (tmp_path / doc / f"libraries.{suffix}").read_text() == (DIST / f"libraries-{arch}.{suffix}").read_text()
    spdx = json.loads((tmp_path / doc / "libraries.spdx.json").read_text())
    libraries = {each["name"]: each for each in spdx["packages"] if each["name"] not in ("ndp", "debian")}
    assert {"libssl-dev", "libgrpc-dev"} <= libraries.keys() and "busybox" not in libraries
    rows = [line.split(None, 2) for line in (tmp_path / doc / "libraries.txt").read_text().splitlines()]
    for name, library in libraries.items():
        assert [name, library["versionInfo"], library["licenseDeclared"]] in rows
        assert "copyright" in (tmp_path / doc / "licenses" / name).read_text().lower()


def test_krew_gets_what_its_manifest_says(tmp_path):
    """The rules are those of krew's ValidatePlugin."""
    manifest = yaml.safe_load((DIST / "kubectl-ndp.yaml").read_text())
    spec = manifest.pop("spec")
    assert manifest == {"apiVersion": "krew.googlecontainertools.github.com/v1alpha2", "kind": "Plugin",
                        "metadata": {"name": "ndp"}}
    assert spec["version"] == f"v{VERSION}" and re.fullmatch(".+", spec["shortDescription"])
    for arch, platform in zip(ARCHITECTURES, spec["platforms"], strict=True):
        assert platform["selector"] == {"matchLabels": {"os": "linux", "arch": arch}}
        assert platform["sha256"] == hashlib.sha256((DIST / platform["uri"]).read_bytes()).hexdigest()
        with tarfile.open(DIST / platform["uri"]) as archive:
            assert all(entry.isfile() or entry.isdir() for entry in archive)
            archive.extract(platform["bin"], tmp_path / arch)
        qemu = ["qemu-aarch64-static", "-L", "/usr/aarch64-linux-gnu"] if arch == "arm64" else []
        assert f" {VERSION} " in output(*qemu, tmp_path / arch / platform["bin"], "--version")


@pytest.mark.parametrize("arch", ARCHITECTURES)
def test_lintian_finds_no_other_error(arch):
    said = output("lintian", "--allow-root", "--fail-on=none", f"ndp-{VERSION}-{arch}.deb")
    errors = set(re.findall(r"^E: ndp: (\S+)", said, re.MULTILINE))
    assert "embedded-library" in errors and errors <= LINTIAN_ALLOWED, said


@pytest.mark.parametrize("arch", ARCHITECTURES)
def test_rpmlint_finds_no_other_error(arch):
    said = subprocess.run(["rpmlint", f"ndp-{VERSION}-{arch}.rpm"], cwd=DIST, stdout=subprocess.PIPE, text=True,
                          check=False).stdout
    assert "1 packages and 0 specfiles checked" in said
    assert set(re.findall(r": E: (\S+)", said)) <= RPMLINT_ALLOWED, said


def test_native_dist_needs_no_go_or_cross_compiler_and_ships_a_license(clone, tmp_path):
    text = "The owner's terms.\n"
    (clone / "LICENSE").write_text(text)
    missing = tmp_path / "missing"
    missing.mkdir()
    for name in ["go", "helm", "micromamba", "clang++-22", "aarch64-linux-gnu-strip"]:
        (missing / name).symlink_to("/bin/false")
    assert not re.search("arm64|helm", output("make", "--dry-run", "native-dist", cwd=clone))
    env = os.environ | {"PATH": f"{missing}:{os.environ['PATH']}"}
    output("make", "-o", "build", "native-dist", cwd=clone, env=env)

    dist = clone / "build/dist"
    assert {file.name for file in dist.iterdir()} == downloads(["amd64"]) | {"LICENSE"}
    for archive, name in [(f"ndp-{VERSION}-amd64.tar.gz", f"{DOC}/LICENSE"), (f"ndp-{VERSION}.tgz", "ndp/LICENSE"),
                          (f"kubectl-ndp-{VERSION}-linux-amd64.tar.gz", "LICENSE")]:
        assert output("tar", "-xOf", dist / archive, name) == text
    output("dpkg", "--extract", dist / f"ndp-{VERSION}-amd64.deb", tmp_path / "deb")
    assert (tmp_path / "deb" / DOC / "copyright").read_text() == text
    assert f"/{DOC}/LICENSE\n" in ask_rpm(dist / f"ndp-{VERSION}-amd64.rpm", tmp_path, "--list")
    assert (clone / "build/image/amd64" / DOC / "LICENSE").read_text() == text
