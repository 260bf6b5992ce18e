"""The plug-in tutorials show each file of their examples as it is, or link to it."""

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
        ("messages.md", "hypercache-quota"),
        ("streams.md", "hypercache-presence"),
    ],
)
def test_the_page_shows_or_links_each_file_of_the_example(page: str, name: str) -> None:
    example = ROOT / "examples" / name
    prose = (ROOT / "docs" / "guide" / page).read_text()
    shown = {path.removeprefix(f"examples/{name}/"): text for path, text in FILE.findall(prose)}
    linked = set(re.findall(rf"\]\(\.\./\.\./examples/{name}/(\S+?)\)", prose))
    files = [
        example / "pyproject.toml",
        *example.glob("*.py"),
        *example.glob("*.tac"),
        *example.glob("src/**/*.py"),
        *example.glob("tests/*.py"),
    ]
    texts = {str(file.relative_to(example)): file.read_text() for file in files}
    assert shown == {path: text for path, text in texts.items() if path in shown or path not in linked}
