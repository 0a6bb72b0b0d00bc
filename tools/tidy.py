#!/usr/bin/env python3
"""Runs clang-tidy over the whole tree, or over some of it.

Usage: tools/tidy.py [--alone | --includes] [--new | PATH...]

It checks the sources in the unity batches of the build, so that shared headers are read once for each batch.
A PATH is a source or a directory, and chooses the batches with those sources. With --alone, each source is
checked by itself, which takes five times as long and shows every include that it lacks.
--new checks only the sources that have changed since the last release.
--includes only compiles each source by itself. That is quick, but misses the precompiled standard headers.
"""

import argparse
import concurrent.futures
import dataclasses
import json
import os
import pathlib
import re
import shlex
import subprocess
import sys
import tempfile

ROOT = pathlib.Path(__file__).resolve().parents[1]
BUILD = ROOT / "build/tidy"


@dataclasses.dataclass
class Batch:
    sources: list[pathlib.Path]
    flags: list[str]


def files(*patterns: str) -> set[pathlib.Path]:
    return {file for pattern in patterns for file in ROOT.glob(pattern)}


def batches() -> list[Batch]:
    """Every source is in exactly one."""
    subprocess.run(["cmake", "--preset", "tidy"], cwd=ROOT, stdout=subprocess.DEVNULL, check=True)
    subprocess.run(["cmake", "--build", BUILD, "--target", "ndp_proto_generate", "ndp_version"],
                   stdout=subprocess.DEVNULL, check=True)
    left = files("src/**/*.cc", "sim/**/*.cc", "testing/*/*.cc", "fuzz/*.cc")
    found = []
    for entry in json.loads((BUILD / "compile_commands.json").read_text()):
        file = pathlib.Path(entry["file"])
        names = re.findall('#include "(.*)"', file.read_text()) if file.parent.name == "Unity" else [file]
        sources = [path for name in names if (path := pathlib.Path(name).resolve()) in left]
        left -= set(sources)
        command = shlex.split(entry["command"])
        if sources:
            found.append(Batch(sources, command[1:command.index("-o")]))
    # Those of other configurations get the flags of a source in their directory, if there is one.
    flags = {source.parent: batch.flags for batch in found for source in batch.sources}
    return found + [Batch([source], flags.get(source.parent, found[0].flags)) for source in sorted(left)]


def unused_headers() -> list[pathlib.Path]:
    """A header is checked with the sources that include it."""
    code = files("src/**/*.cc", "sim/**/*.cc", "testing/*/*.cc", "fuzz/*.cc",
                 "src/**/*.h", "sim/**/*.h", "testing/**/*.h")
    used = {name for file in code for name in re.findall('#include "(.*)"', file.read_text())}
    return sorted(file for file in code if file.suffix == ".h" and not any(file.match(name) for name in used))


def new_sources(sources: list[pathlib.Path]) -> list[pathlib.Path]:
    """Those that have changed, and one that includes each changed header, or else those in its directory.

    All, if the clone lacks the last release.
    """
    release = (ROOT / "tests/integration/released/LAST").read_text().strip()
    listed = subprocess.run(["git", "diff", "--name-only", release, "--"], cwd=ROOT, capture_output=True, text=True,
                            check=False)
    if listed.returncode != 0 or ".clang-tidy" in listed.stdout.splitlines():
        return sources
    untracked = subprocess.check_output(["git", "ls-files", "--others", "--exclude-standard"], cwd=ROOT, text=True)
    changed = {ROOT / name for name in (listed.stdout + untracked).splitlines()}
    new = [source for source in sources if source in changed]
    includes = {source: re.findall('#include "(.*)"', source.read_text()) for source in sources}
    for header in sorted(file for file in changed if file.suffix == ".h"):
        direct = [source for source in [*new, *sources] if any(map(header.match, includes[source]))]
        new += direct[:1] or [source for source in sources if source.is_relative_to(header.parent)]
    return new


def precompile(chosen: list[Batch]) -> None:
    """Lets the batches share the parsing of the standard headers, fmt and GoogleTest."""
    usual = re.search(r"set\(ndp_pch_headers (.*?)\)", (ROOT / "cmake/NdpLibrary.cmake").read_text(), re.DOTALL)
    assert usual
    groups: dict[tuple[str, ...], list[Batch]] = {}
    for batch in chosen:
        # These must be equal, or Clang refuses the precompiled headers.
        options = sorted(flag for flag in batch.flags if re.match("-(DFMT|DGTEST|fPI|fsanitize|std|O|pthread)", flag))
        tests = ["<gmock/gmock.h>"] if batch.sources[0].stem.endswith("_test") else []
        groups.setdefault((shlex.join(options), *usual[1].split(), *tests), []).append(batch)
    for number, ((flags, *headers), group) in enumerate(groups.items()):
        if len(group) < 3:
            continue
        header = BUILD / f"usual-{number}.h"
        header.write_text("".join(f"#include {name}\n" for name in headers))
        subprocess.run(["clang++-22", *shlex.split(flags), "-w", "-fpch-instantiate-templates", "-x", "c++-header",
                        header, "-o", f"{header}.pch"], check=True)
        for batch in group:
            batch.flags = [*batch.flags, "-include-pch", f"{header}.pch"]


def check(batch: Batch) -> str:
    """Returns the findings. The sources are joined, not included, because some checks see only the main file."""
    lines = [(f"{source}:{number}", line) for source in batch.sources
             for number, line in enumerate(source.read_text().split("\n"), 1)]
    with tempfile.NamedTemporaryFile("w", dir=BUILD, suffix=".cc") as joined:
        joined.write("\n".join(line for _, line in lines))
        joined.flush()
        done = subprocess.run(
            ["clang-tidy-22", "--quiet", f"--config-file={ROOT}/.clang-tidy", joined.name, "--", *batch.flags],
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, errors="replace", check=False)
    if done.returncode == 0:
        return ""
    findings = re.sub(re.escape(joined.name) + r":(\d+)", lambda at: lines[int(at[1]) - 1][0], done.stdout)
    return f"{findings}FAILED: clang-tidy ended with {done.returncode} in the batch of {batch.sources[0]}\n"


def compile_only(batch: Batch) -> str:
    done = subprocess.run(["clang++-22", "-fsyntax-only", "-w", *batch.flags, *batch.sources],
                          stderr=subprocess.PIPE, text=True, errors="replace", check=False)
    return f"{done.stderr}FAILED: {batch.sources[0]} does not compile by itself\n" if done.returncode else ""


def main() -> int:
    parser = argparse.ArgumentParser(usage=__doc__)
    parser.add_argument("--alone", action="store_true")
    parser.add_argument("--includes", action="store_true")
    parser.add_argument("--new", action="store_true")
    parser.add_argument("paths", nargs="*", type=lambda path: pathlib.Path(path).resolve(), default=[ROOT])
    options = parser.parse_args()

    chosen = batches()
    if options.new:
        new = new_sources([source for batch in chosen for source in batch.sources])
        chosen = [Batch([source for source in batch.sources if source in new], batch.flags) for batch in chosen]
    if options.alone or options.includes:
        chosen = [Batch([source], batch.flags) for batch in chosen for source in batch.sources]
    chosen = [batch for batch in chosen
              if any(source.is_relative_to(path) for source in batch.sources for path in options.paths)]
    if not chosen and not options.new:
        sys.exit("tidy: these paths have no .cc file of src, sim or fuzz")
    chosen.sort(key=lambda batch: -sum(source.stat().st_size for source in batch.sources))
    if not options.alone:
        precompile(chosen)

    failed = 0
    for header in unused_headers():
        print(f"{header}: error: no source includes it")
        failed += 1
    with concurrent.futures.ThreadPoolExecutor(len(os.sched_getaffinity(0))) as pool:
        for findings in pool.map(compile_only if options.includes else check, chosen):
            print(findings, end="", flush=True)
            failed += bool(findings)
    print(f"tidy: {sum(len(batch.sources) for batch in chosen)} sources in {len(chosen)} batches, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
