"""Every relative link has a target on GitHub. `make docs` checks the links of the site, but needs tools that `make test` lacks."""

import re

import pytest

from tests.documentation.pages import prose_of
from tests.plugins.conftest import ROOT

PAGES = [page for pattern in ("*.md", "benchmarks/*.md", "examples/*/*.md", "docs/**/*.md") for page in sorted(ROOT.glob(pattern))]
LINK = re.compile(r"\]\((?!\w+:)([^)#\s]*)(?:#([^)\s]+))?\)")
HEADING = re.compile(r"^#+ (.+)$", re.MULTILINE)


def anchors(page):
    """Return GitHub's anchors for the headings of a page."""
    titles = (re.sub(r"[^\w\- ]", "", title.lower()) for title in HEADING.findall(prose_of(page)))
    return {title.strip().replace(" ", "-") for title in titles}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_resolve(page):
    lost = []
    for path, anchor in LINK.findall(prose_of(page)):
        target = (page.parent / path).resolve() if path else page
        if not target.exists() or (anchor and anchor not in anchors(target)):
            lost.append(f"{path}#{anchor}")
    assert lost == []
