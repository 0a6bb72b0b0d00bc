"""What tests share is in tests/support, so that each test module can be read and changed alone."""

import ast

import pytest

from support import ROOT

TESTS = ROOT / "tests"
FILES = sorted(TESTS.rglob("*.py"))
OUTSIDE = [file.relative_to(TESTS) for file in FILES if TESTS / "support" not in file.parents]
# A test module can be reached by its own name, or through its directory.
PRIVATE = {"tests"} | {file.stem for file in OUTSIDE} | {file.parts[0] for file in OUTSIDE}


def offences(source):
    def names(node):
        if isinstance(node, ast.Import):
            return [each.name for each in node.names]
        if isinstance(node, ast.ImportFrom):
            return [f"{'tests' if node.level else node.module}.{each.name}" for each in node.names]
        if isinstance(node, ast.Attribute) and node.attr == "path" and ast.unparse(node) == "sys.path":
            return ["sys.path"]
        return []

    return [ast.unparse(node) for node in ast.walk(ast.parse(source))
            if any(name == "sys.path" or name.split(".")[0] in PRIVATE for name in names(node))]


def test_nothing_imports_a_test_module_or_changes_the_search_path():
    found = [f"{file.relative_to(ROOT)}: {line}" for file in FILES for line in offences(file.read_text())]
    assert found == [], "move what is shared into tests/support"


@pytest.mark.parametrize("source", [
    "import test_agent", "from conftest import node", "def f(): from release_134 import machine",
    "from cluster import test_dra", "from . import test_agent", "sys.path.insert(0, '..')", "from sys import path"])
def test_each_way_is_noticed(source):
    assert len(offences(source)) == 1
