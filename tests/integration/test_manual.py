"""The links of the manual, and the pages that programs and chart name, exist."""

import collections
import pathlib
import re

ROOT = pathlib.Path(__file__).parents[2]
# Users still have programs, charts and packages that print these.
PRINTED_BY_RELEASES = ["cdi", "configuration", "health", "image", "install", "mig", "migrate", "monitoring", "reboots",
                       "security", "service", "sharing", "stability"]  # fmt: skip


def files(pattern: str, *folders: str) -> list[pathlib.Path]:
    return [file for folder in folders for file in (ROOT / folder).rglob(pattern) if file.is_file()]


def prose(page: pathlib.Path) -> str:
    return re.sub(r"^ *```.*?^ *```", "", page.read_text(), flags=re.MULTILINE | re.DOTALL)


def anchors(page: pathlib.Path) -> set[str]:
    """As GitHub makes them: a repeated heading gets a number."""
    headings = re.findall(r"^#+ (.*)", prose(page), re.MULTILINE)
    counts = collections.Counter(re.sub(r"[^\w -]", "", each.lower()).replace(" ", "-") for each in headings)
    return {f"{name}-{number}" if number else name for name, count in counts.items() for number in range(count)}


def exists(target: pathlib.Path, anchor: str) -> bool:
    return target.exists() and (not anchor or anchor in anchors(target))


def test_links_lead_to_a_page_and_heading():
    pages = [*ROOT.glob("*.md"), *files("*.md", "docs", "deploy", "src", "tests")]
    links = [(page, *link) for page in pages for link in re.findall(r"\]\(([^):#\s]*)#?([^):\s]*)\)", prose(page))]
    assert len(links) > 100
    assert [
        f"{page.relative_to(ROOT)}: {path}#{anchor}"
        for page, path, anchor in links
        if not exists(page.parent / path if path else page, anchor)
    ] == []


def test_pages_that_programs_and_chart_name_exist():
    named = {
        link
        for file in [ROOT / "Makefile", *files("*", "src", "deploy")]
        if file.suffix not in (".pyc", ".h")  # headers name pages only in comments
        for link in re.findall(r"\b(docs/[\w/-]+\.md)#?([\w-]*)", file.read_text(errors="replace"))
    }
    assert ("docs/install.md", "") in named
    named |= {(f"docs/{name}.md", "") for name in PRINTED_BY_RELEASES}
    assert [link for link in sorted(named) if not exists(ROOT / link[0], link[1])] == []
