"""`make push` and the release workflow's script, with a registry on this machine."""

import hashlib
import json
import re
import subprocess

import pytest
import yaml

from support import ROOT
from support.manual import blocks
from support.shipped.dist import HELM, VERSION, output
from support.shipped.registry import PASSWORD, USER, readme_commands, running_registry


def images(manifests):
    return set(re.findall(r"(?m)^ +image: (.*)", manifests))


def fetch_manifest(image, env):
    return output("skopeo", "inspect", "--raw", f"docker://{image}", env=env)


def refusal(*command, **options):
    done = subprocess.run(command, capture_output=True, text=True, check=False, **options)
    assert done.returncode != 0, done.stdout
    return done.stdout + done.stderr


def test_the_readme_installs_another_image_after_a_change(clone, tmp_path):
    """tests/cluster installs with these commands."""
    with running_registry(tmp_path / "registry") as (host, env):
        make, helm = readme_commands(f"{host}/team", tmp_path)

        def push():
            said = output("make", "-o", "build", *make, cwd=clone, env=env)
            assert "docs/install.md" in said and "helm " not in said
            (image,) = images(output(HELM, "template", *helm[1:], cwd=clone))
            tag = f"{host}/team/ndp:{VERSION}"
            assert image == f"{tag}@sha256:{hashlib.sha256(fetch_manifest(tag, env).encode()).hexdigest()}"
            return image

        first = push()
        # It goes into the image, and needs no compiler.
        (clone / "LICENSE").write_text("changed")
        assert push() != first


def test_the_reference_copies_the_archive_to_an_internal_registry(clone, tmp_path):
    (copy,) = [each for each in blocks("docs/reference/install.md") if each.startswith("skopeo copy")]
    with running_registry(tmp_path / "registry") as (host, env):
        output("make", "-o", "build", "native-image", cwd=clone, env=env)
        (archive,) = (clone / "build/image").glob(f"ndp-{VERSION}-*.tar")
        output(*copy.replace("FILE", str(archive)).replace("REGISTRY", host).split(), env=env)
        pushed = fetch_manifest(f"{host}/ndp:{VERSION}", env)
    assert pushed == output("skopeo", "inspect", "--raw", f"oci-archive:{archive}")


@pytest.mark.parametrize("push", ['echo "$VERSION: digest: $DIGEST size: 528"',
                                  'echo --digestfile; [ "$2" = --help ] || echo "$DIGEST" >"$3"'],
                         ids=["like docker", "like podman"])
def test_another_platform_is_built_with_the_dockerfile(clone, tmp_path, push):
    (tmp_path / "docker").write_text(f'#!/bin/sh\necho "$*" >>calls\n[ "$1" = push ] || exit 0\n{push}\n')
    (tmp_path / "docker").chmod(0o755)
    digest = "sha256:" + 64 * "a"
    said = output("make", "push", "REGISTRY=registry.example", "PLATFORM=linux/arm64", cwd=clone,
                  env={"PATH": f"{tmp_path}:/usr/bin:/bin", "VERSION": VERSION, "DIGEST": digest})
    assert "docs/observe.md" in said and "helm " not in said
    calls = (clone / "calls").read_text()
    assert calls.startswith(f"build --platform linux/arm64 --tag registry.example/ndp:{VERSION} ")
    assert yaml.safe_load((clone / "build/image.yaml").read_text()) == {
        "image": {"repository": "registry.example/ndp", "tag": f"{VERSION}@{digest}"}}


@pytest.mark.parametrize("registry", ["", "team", "registry.example/Team", "https://registry.example", "a.b/", "a.b c"])
@pytest.mark.parametrize("target", ["push", "publish"])
def test_a_wrong_registry_is_refused_before_the_build(target, registry):
    said = refusal("make", target, f"REGISTRY={registry}", cwd=ROOT)
    assert f'REGISTRY is "{registry}"; expected a host' in said and "cmake" not in said


def test_a_tag_is_published_under_the_name_of_its_repository(clone, tmp_path):
    for name in ["arm64", "image"]:
        (clone / "build" / name).symlink_to(ROOT / "build" / name)
    workflow = (ROOT / ".github/workflows/release.yml").read_text()
    script = re.search(r"run: (deploy/\S+) ", workflow)[1]
    with running_registry(tmp_path / "registry", with_password=True) as (host, env):
        env |= {"GITHUB_ACTOR": USER, "REGISTRY_TOKEN": PASSWORD, "GITHUB_REPOSITORY": "Some-One/Fork",
                "GITHUB_SERVER_URL": "https://git.example", "GITHUB_REF_NAME": f"v{VERSION}"}
        command = [script, host, "-o", "image"]
        assert f"expected the tag v{VERSION}" in refusal(*command, cwd=clone, env=env | {"GITHUB_REF_NAME": "v0.0.1"})
        output(*command, cwd=clone, env=env)

        notes = (clone / re.search(r"--notes-file (\S+)", workflow)[1]).read_text()
        (arguments,) = re.findall(r"helm install (.*)", notes)
        assert re.findall(r"helm upgrade (.*)", notes) == [f"{arguments} --reset-values"]
        install = [*arguments.split(), "--plain-http"]
        output("sh", "-c", re.search(r"touch .*", notes)[0], cwd=clone)
        image = f"{host}/some-one/fork/ndp:{VERSION}"
        # Values that were written for NVIDIA's chart get the published image too.
        for values in [[], ["--set=image.repository=nvcr.io/nvidia/k8s-device-plugin"]]:
            assert images(output(HELM, "template", *install, *values, cwd=clone, env=env)) == {image}
        simulator = f"{host}/some-one/fork/ndp-simulator:{VERSION}"
        for file, named in {"ndp.yaml": image, "ndp-1.30.yaml": image, "ndp-simulator.yaml": simulator}.items():
            assert images((clone / "build/dist" / file).read_text()) == {named}
            index = json.loads(fetch_manifest(named, env))
            assert [each["platform"]["architecture"] for each in index["manifests"]] == ["amd64", "arm64"]
        assert "names another image" in refusal("deploy/push.sh", "dist", f"{host}/other", cwd=clone, env=env)

    dist = clone / "build/dist"
    for platform in yaml.safe_load((dist / "kubectl-ndp.yaml").read_text())["spec"]["platforms"]:
        folder, _, name = platform["uri"].rpartition("/")
        assert folder == f"https://git.example/Some-One/Fork/releases/download/v{VERSION}" and (dist / name).exists()
