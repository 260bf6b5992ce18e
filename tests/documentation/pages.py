"""Lists the pages of the manual and extracts their code blocks."""

import re
from typing import TYPE_CHECKING

import msgspec

from tests.plugins.conftest import ROOT

if TYPE_CHECKING:
    from pathlib import Path

_LINKED = re.compile(r"\]\(([\w/-]+\.md)\)")
_BLOCK = re.compile(r"^( *)```(\S*)\n(.*?)^\1```$", re.MULTILINE | re.DOTALL)


class Block(msgspec.Struct, frozen=True):
    """A code block.

    Attributes:
        place: page and line.
        language: the language tag of the fence.
        text: the content.
        before: the prose since the previous block.
    """

    place: str
    language: str
    text: str
    before: str


def pages(root: Path = ROOT) -> list[Path]:
    """Return README.md, the index docs/README.md and the pages under docs that the index links to, in order."""
    index = root / "docs" / "README.md"
    return [root / "README.md", index, *(index.parent / name for name in dict.fromkeys(_LINKED.findall(index.read_text())))]


def prose_of(page: Path) -> str:
    """Return a page without its code blocks."""
    return _BLOCK.sub("", page.read_text())


def blocks_of(page: Path) -> list[Block]:
    """Return the code blocks of a page."""
    text, end, found = page.read_text(), 0, []
    for match in _BLOCK.finditer(text):
        place = f"{page.name}:{text.count(chr(10), 0, match.start()) + 1}"
        lines = [line.removeprefix(match[1]) for line in match[3].splitlines()]
        found.append(Block(place, match[2], "\n".join(lines), text[end : match.start()]))
        end = match.end()
    return found
