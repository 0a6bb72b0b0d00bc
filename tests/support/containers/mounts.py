"""Changes what the tests' own mount namespace shows of the host's directories. `undo` is an ExitStack."""

import pathlib
import stat
import subprocess


def bind(undo, source, place):
    place = pathlib.Path(place)
    place.mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", "--rbind", source, place], check=True)
    undo.callback(subprocess.run, ["umount", "--lazy", place], check=True)


def add_to(undo, node, folder, additions):
    """Shows more entries in a folder of the host, only to the mount namespace of these tests."""
    copy = node.dir / f"more-in-{folder.name}"
    copy.mkdir(exist_ok=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", "mode=0755", "ndp-e2e", copy], check=True)
    undo.callback(subprocess.run, ["umount", "--lazy", copy], check=True)
    for name, entry in {each.name: each for each in [*folder.iterdir(), *additions]}.items():
        if entry.is_dir() and not entry.is_symlink():
            (copy / name).mkdir()
            subprocess.run(["mount", "--rbind", entry, copy / name], check=True)
        elif entry.is_symlink() or stat.S_ISCHR(entry.stat().st_mode):
            subprocess.run(["cp", "-a", entry, copy / name], check=True)
    bind(undo, copy, folder)
