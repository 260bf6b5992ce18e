"""The source files and functions that the manual names exist."""

import re

import pytest

from tests.plugins.conftest import ROOT

PAGES = sorted((ROOT / "docs").rglob("*.md"))
SOURCE_PATH = re.compile(r"`(hypercache/[\w/]+(?:\.\w+)?)`(?: `([\w.]+)`)?")
DEFINED = r"\b(?:def|class|cp?def[^\n(]*?)\s+{name}\b"


def is_defined(name: str, text: str) -> bool:
    return all(re.search(DEFINED.format(name=part), text) for part in name.split("."))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_named_files_and_functions_exist(page) -> None:
    places = SOURCE_PATH.findall(page.read_text())
    assert [path for path, _ in places if not (ROOT / path).exists()] == []
    assert [(path, name) for path, name in places if name and not is_defined(name, (ROOT / path).read_text())] == []


def test_the_architecture_names_many_files() -> None:
    assert len(set(SOURCE_PATH.findall((ROOT / "docs" / "architecture.md").read_text()))) > 50
