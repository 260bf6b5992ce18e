"""What tools/build_site.py hands to the site generator. `make docs` builds the site itself."""

from typing import TYPE_CHECKING

import pytest

from tests.plugins.conftest import ROOT
from tools.build_site import copy_pages, for_python_markdown, navigation, rank_guides_first

if TYPE_CHECKING:
    from pathlib import Path

INDEX = """
## Guide

### Start

| page | contents |
|---|---|
| [Tour](guide/tour.md), [the `hypercache` command](guide/cli.md) | see also [sizing](guide/sizing.md) |

## Reference

| [Changelog](../CHANGELOG.md) | releases |
"""


def paths_in(entries) -> list[str]:
    targets = [target for entry in entries for target in entry.values()]
    return [path for target in targets for path in ([target] if isinstance(target, str) else paths_in(target))]


def copied(tmp_path: Path, files: dict[str, str]) -> dict[str, str]:
    root, to = tmp_path / "repository", tmp_path / "pages"
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)
    copy_pages(root, to)
    return {str(path.relative_to(to)): path.read_text() for path in to.rglob("*") if path.is_file()}


def test_headings_and_first_columns_of_the_index_are_the_navigation() -> None:
    assert navigation(INDEX)[1:] == [
        {"Guide": [{"Start": [{"Tour": "docs/guide/tour.md"}, {"The hypercache command": "docs/guide/cli.md"}]}]},
        {"Reference": [{"Changelog": "CHANGELOG.md"}]},
    ]


def test_every_page_is_in_the_navigation_once() -> None:
    patterns = ("*.md", "docs/**/*.md", "benchmarks/README.md", "examples/*/README.md")
    pages = [str(path.relative_to(ROOT)) for pattern in patterns for path in ROOT.glob(pattern)]
    assert sorted(paths_in(navigation((ROOT / "docs" / "README.md").read_text()))) == sorted(pages)


def test_only_linked_files_are_copied(tmp_path: Path) -> None:
    files = {"README.md": "[a](docs/a.md#top)", "docs/a.md": "![chart](b.svg)", "docs/b.svg": "<svg/>", "secrets/key.md": ""}
    assert copied(tmp_path, files).keys() == {"README.md", "docs/a.md", "docs/b.svg"}


def test_a_linked_source_file_becomes_a_page(tmp_path: Path) -> None:
    source = "- a\n  b = calls[0](argument)\n"
    pages = copied(tmp_path, {"README.md": "[file](etc/a.py)", "etc/a.py": source})
    assert pages["README.md"] == "[file](etc/a.py.md)\n"
    assert pages["etc/a.py.md"].endswith(f"````py\n{source}````\n")


def test_a_linked_folder_shows_its_readme_or_its_files(tmp_path: Path) -> None:
    pages = copied(tmp_path, {"README.md": "[a](a) [b](b/)", "a/README.md": "# A", "b/c.toml": ""})
    assert pages["README.md"] == "[a](a/README.md) [b](b/README.md)\n"
    assert pages["a/README.md"] == "# A\n"
    assert "(c.toml.md)" in pages["b/README.md"]


def test_a_link_to_a_missing_file_leads_to_a_missing_page(tmp_path: Path) -> None:
    """The generator checks only links to pages and images."""
    assert copied(tmp_path, {"README.md": "[gone](etc/gone.toml)"}) == {"README.md": "[gone](etc/gone.toml.md)\n"}


def test_code_and_links_to_other_sites_stay(tmp_path: Path) -> None:
    text = "`calls[0](a)` [b](https://example.org/b)\n\n```text\n[c](c)\n```\n"
    assert copied(tmp_path, {"README.md": text}) == {"README.md": text}


@pytest.mark.parametrize(
    ("github", "expected"),
    [
        ("- a\n  - b\n- c\n", "- a\n    - b\n- c\n"),
        ("Steps:\n1. a\n", "Steps:\n\n1. a\n"),
        ("1. a\n\n   ```text\n   - b\n     c\n   ```\n2. d\n", "1. a\n\n    ```text\n    - b\n      c\n    ```\n\n2. d\n"),
        ("The port is\n6379. Use it.\n", "The port is\n6379. Use it.\n"),
        ("| `a\\|b` | c\\|d |\n", "| `a|b` | c\\|d |\n"),
    ],
    ids=["nested list", "list after text", "block in an item", "wrapped number", "bar in a table"],
)
def test_markdown_keeps_the_meaning_that_it_has_on_github(github: str, expected: str) -> None:
    assert for_python_markdown(github) == expected


def test_search_results_from_the_internals_have_a_label_and_those_from_the_guides_have_none() -> None:
    items = [{"location": f"docs/{folder}/memory.html#eviction", "title": "Eviction"} for folder in ("guide", "internals")]
    rank_guides_first(items)
    assert [item["title"] for item in items] == ["Eviction", "Design notes: Eviction"]
