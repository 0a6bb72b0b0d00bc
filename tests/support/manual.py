"""The files in examples/, and the sample output in the manual.

A sample is a code block with lines that begin with `$ `, each followed by what it prints:

    check_sample("docs/repair.md", "ndp status", node.ndp("status"))

In a sample, a line with only `…` stands for any lines, and `…` in a line for any text. Runs of spaces, empty lines,
ages, times and the digits of UUIDs are not compared.
"""

import pathlib
import re
from typing import Any

import yaml

from support import ROOT

EXAMPLES = ROOT / "examples"
VARYING = [
    (r"\b(GPU|MIG)-[0-9a-f]{4}[0-9a-f-]*…?", r"\1-UUID"),
    (r"\b[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}\b", "UID"),
    (r"\b\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:[\d.]+)?(Z| UTC)?|\b\d\d:\d\d:\d\d\b(?!\.)", "TIME"),
    (r"\bjust now|\b(\d+|an?) ?(second|minute|hour|day|[smhd])s? ago", "AGE"),
    (r"\b\d+[smh]\b", "AGE"),
    (r"\s+", " "),
]


def example(name: str) -> list[Any]:
    """The YAML documents of a file, such as "mps/pod.yaml"."""
    return list(yaml.safe_load_all((EXAMPLES / name).read_text()))


def blocks(page: str | pathlib.Path) -> list[str]:
    """The code blocks of a page, such as "docs/repair.md"."""
    return re.findall(r"^```\w*\n(.*?)^```$", (ROOT / page).read_text(), re.MULTILINE | re.DOTALL)


def install_command() -> str:
    """The README's command for a first installation."""
    (command,) = re.findall(r"^helm install .*", (ROOT / "README.md").read_text(), re.MULTILINE)
    return str(command)


def upgrade_command() -> str:
    """The command of the step "Apply your values", for a change or an upgrade of an installed release."""
    (block,) = [each for each in blocks("docs/install.md") if "-f build/image.yaml\nkubectl" in each]
    return block.splitlines()[0]


def samples(page: str | pathlib.Path) -> list[tuple[str, str]]:
    """Each command with what it prints."""
    return [found for block in blocks(page) for found in re.findall(r"^\$ (.*)\n((?:(?!\$ ).*\n)*)", block, re.M)]


def _lines(text: str) -> list[str]:
    found = []
    for line in text.splitlines():
        for pattern, word in VARYING:
            line = re.sub(pattern, word, line)
        found.append(line.strip())
    return [line for line in found if line]


def shows(sample: str, output: str) -> bool:
    pattern = "".join(r"(?:.*\n)*?" if line == "…" else ".*".join(map(re.escape, line.split("…"))) + r"\n"
                      for line in _lines(sample))
    return re.fullmatch(pattern, "".join(f"{line}\n" for line in _lines(output))) is not None


def sample(page: str, command: str, number: int = 0) -> str:
    """What the page shows below a command that ends like this. `number`: which one, if there are several."""
    return [shown for line, shown in samples(page)
            if line.replace("kubectl ndp node NODE", "ndp").endswith(command)][number]


def check_sample(page: str, command: str, output: str, number: int = 0) -> None:
    shown = sample(page, command, number)
    assert shows(shown, output), f"{page} shows for `{command}`:\n{shown}\nbut it prints:\n{output}"
