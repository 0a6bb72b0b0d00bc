"""What `ndp reset` calls and prints, and processes that are in its way."""

ONE_RESET = ["-pm 0", "--gpu-reset", "-pm 1"]


def said(node, *args, ok=False):
    return " ".join(node.ndp("reset", *args, ok=ok).split())


def show_process(node, pid, name, *files):
    folder = node.root / f"proc/{pid}"
    (folder / "fd").mkdir(parents=True)
    (folder / "comm").write_text(f"{name}\n")
    for number, file in enumerate(files):
        (folder / f"fd/{number}").symlink_to(file)
