"""The plug-in tutorials show every file of their examples."""

from __future__ import annotations

import re

import pytest

from tests.plugins.conftest import ROOT

FILE = re.compile(r"^`(\S+)`:\n\n```\w+\n(.*?)^```$", re.MULTILINE | re.DOTALL)


@pytest.mark.parametrize(
    ("page", "name"),
    [
        ("plugins.md", "hypercache-echo"),
        ("index-plugin.md", "hypercache-lookup"),
        ("authentication.md", "hypercache-ldap"),
        ("messages.md", "hypercache-presence"),
    ],
)
def test_the_page_shows_the_files_of_the_example_as_they_are(page: str, name: str) -> None:
    example = ROOT / "examples" / name
    found = FILE.findall((ROOT / "docs" / "guide" / page).read_text())
    shown = {path.removeprefix(f"examples/{name}/"): text for path, text in found}
    files = [
        example / "pyproject.toml",
        *example.glob("*.py"),
        *example.glob("*.tac"),
        *example.glob("src/**/*.py"),
        *example.glob("tests/*.py"),
    ]
    assert shown == {str(file.relative_to(example)): file.read_text() for file in files}
