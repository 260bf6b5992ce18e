#!/usr/bin/env python3
"""Builds the manual's site in build/site with Zensical. `make docs` installs the tools and runs this.

Zensical reads one folder, but the manual also links to files outside docs. So this tool copies README.md, and every file that its
links lead to, into a folder with the layout of the repository. A linked source file or folder becomes a page that shows it. Every
link thus leads to a page or an image, which are the links that Zensical checks.
"""

import html
import json
import os
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any, Final

ROOT: Final = Path(__file__).resolve().parents[1]
CONFIGURATION: Final = ROOT / "tools" / "site"
MERMAID: Final = Path(sys.prefix) / "node" / "node_modules" / "@mermaid-js" / "tiny" / "dist" / "mermaid.tiny.js"
IMAGES: Final = frozenset({".png", ".svg"})
SEARCH_FILTERS: Final = {"docs/guide": "User guide", "docs/reference": "Reference", "docs/internals": "Internals"}
"""The search can be limited to the pages of one of these folders."""
SEARCH_LABELS: Final = {
    "docs/reference/": "Reference manual",
    "docs/internals/": "Design notes",
    "docs/architecture": "Design notes",
    "benchmarks/": "Benchmark results",
    "CHANGELOG": "Changes by release",
    "CONTRIBUTING": "For contributors",
}
"""The search results from these folders and pages have a label before their title."""

_CODE: Final = r"^ *(?P<fence>```+)(?s:.*?)^ *(?P=fence)$|(?P<ticks>`+).+?(?P=ticks)"
_CODE_OR_LINK: Final = re.compile(rf"{_CODE}|\]\((?!\w+:)(?P<path>[^)#\s]+)", re.MULTILINE)
_CODE_SPAN: Final = re.compile(r"(`+).+?\1")
_ITEM: Final = re.compile(r"(?:[-*+]|\d+\.) +")
_HEADING: Final = re.compile(r"(##+) (.+)")
_FIRST_CELL: Final = re.compile(r"\|([^|]*)\|")
_PAGE_LINK: Final = re.compile(r"\[([^\]]+)\]\(([^)#]+\.md)\)")
_NOT_SEARCHED: Final = "---\nsearch:\n  exclude: true\n---\n\n"
_LANGUAGES: Final = {".cfg": "text", ".service": "ini", ".tac": "python"}

Navigation = list[dict[str, "str | Navigation"]]


def navigation(index: str) -> Navigation:
    """Return the navigation that docs/README.md describes.

    Each ``##`` heading is a tab, each ``###`` heading is a group, and the links in the first column of a table are the pages.
    """
    tabs: Navigation = [{"Home": [{"Overview": "README.md"}, {"All pages": "docs/README.md"}]}]
    open_sections = [tabs]
    for line in index.splitlines():
        if heading := _HEADING.fullmatch(line):
            section: Navigation = []
            del open_sections[len(heading[1]) - 1 :]
            open_sections[-1].append({heading[2]: section})
            open_sections.append(section)
        elif cell := _FIRST_CELL.match(line):
            for title, path in _PAGE_LINK.findall(cell[1]):
                open_sections[-1].append({title[0].upper() + title[1:].replace("`", ""): os.path.normpath(f"docs/{path}")})
    return tabs


def copy_pages(root: Path, to: Path) -> None:
    """Copy README.md, and all that its links lead to, from the repository at ``root`` into a new folder."""
    waiting, copied = [root / "README.md"], set()
    while waiting:
        source = waiting.pop()
        if source in copied:
            continue
        copied.add(source)
        copy = to / _page_of(source).relative_to(root)
        copy.parent.mkdir(parents=True, exist_ok=True)
        if source.suffix in IMAGES:
            shutil.copy(source, copy)
            continue
        text, targets = _with_page_links(_markdown_of(source, root), _page_of(source).parent, root)
        copy.write_text(for_python_markdown(text), encoding="utf-8")
        waiting += targets


def _page_of(source: Path) -> Path:
    """Return the path under which the site has a file or a folder."""
    if source.is_dir():
        return source / "README.md"
    if source.suffix in {".md", *IMAGES}:
        return source
    return source.with_name(f"{source.name}.md")


def _markdown_of(source: Path, root: Path) -> str:
    """Return a page as it is, a source file as a code block, and a folder as its README or as a list of its files."""
    if _page_of(source).exists():
        return _page_of(source).read_text(encoding="utf-8")
    head = f"{_NOT_SEARCHED}# `{source.relative_to(root)}`\n\n"
    if source.is_dir():
        names = sorted(path.name for path in source.iterdir() if not path.name.startswith((".", "__pycache__")))
        return head + "".join(f"- [`{name}`]({name})\n" for name in names)
    language = _LANGUAGES.get(source.suffix, source.suffix[1:] or source.name.lower())
    return f"{head}````{language}\n{source.read_text(encoding='utf-8').rstrip()}\n````\n"


def _with_page_links(text: str, folder: Path, root: Path) -> tuple[str, list[Path]]:
    """Point the links of a page in ``folder`` at the pages that show their targets. Return the new text and the targets."""
    targets = []

    def replace(match: re.Match[str]) -> str:
        if match["path"] is None:
            return match[0]
        target = (folder / match["path"]).resolve()
        if target.exists() and target.is_relative_to(root):
            targets.append(target)
        return f"]({os.path.relpath(_page_of(target), folder)}"

    return _CODE_OR_LINK.sub(replace, text), targets


def for_python_markdown(text: str) -> str:
    """Rewrite the syntax that Zensical's parser, Python-Markdown, reads differently from GitHub.

    It needs 4 spaces for each level of a list, and a blank line before a list and after an item with several blocks. In a table,
    it would print the backslash with which GitHub escapes a ``|`` in code.
    """
    lines: list[str] = []
    columns: list[int] = []  # where the content of each open list item starts
    starts_with_item = False  # whether the lines since the last blank one do
    fence = ""
    for line in text.splitlines():
        content = line.lstrip(" ")
        indent = len(line) - len(content)
        if not content:
            lines.append("")
            starts_with_item = False
            continue
        item = None if fence else _ITEM.match(content)
        follows_text = bool(lines and lines[-1])
        if item and follows_text and not columns and content[0].isdigit() and not content.startswith("1."):
            item = None  # a sentence that has wrapped before a number
        if not fence and (item or not follows_text):
            columns = [column for column in columns if column <= indent]
        if item and follows_text and not starts_with_item:
            lines.append("")
        if not fence and content.startswith("|"):
            content = _CODE_SPAN.sub(lambda code: code[0].replace(r"\|", "|"), content)
        lines.append("    " * len(columns) + " " * (indent - max(columns, default=0)) + content)
        if item:
            columns.append(indent + item.end())
            starts_with_item = True
        elif content == fence:
            fence = ""
        elif not fence and content.startswith("```"):
            fence = content[: len(content) - len(content.lstrip("`"))]
    return "\n".join(lines) + "\n"


def rank_guides_first(items: list[dict[str, Any]]) -> None:
    """Put the `SEARCH_LABELS` before the titles in the search index.

    Zensical cannot boost a page, but it ranks a title higher the earlier the search term stands in it. With the label, the
    "Eviction" of the internals thus ranks below the "Eviction policies" of a guide.
    """
    for item in items:
        for folder, label in SEARCH_LABELS.items():
            if item["location"].startswith(folder):
                item["title"] = f"{label}: {item['title']}"


def keyword_items(items: list[dict[str, Any]], keywords: dict[str, list[str]]) -> list[dict[str, Any]]:
    """Return an item of the search index for each keyword, which has the keyword as its title and leads to its section.

    Of equal matches, Zensical ranks the earlier item higher. A term also matches the words that begin with it, so short keywords
    come first. Raises SystemExit if a section does not exist.
    """
    sections = {item["location"]: item for item in items}
    found = []
    for link, words in keywords.items():
        section = sections.get(link.replace("README.md", "index.html").replace(".md", ".html"))
        if section is None:
            sys.exit(f"tools/site/keywords.toml: there is no section {link}")
        # A match in the path would rank high, and list the section once for each of its keywords.
        path, see = section["path"][:1], html.escape(section["title"])
        found += [section | {"title": word, "path": path, "text": f"<p>{word}: see “{see}”</p>"} for word in words]
    return sorted(found, key=lambda item: len(item["title"]))


def main() -> int:
    """Build the site, and return Zensical's exit status."""
    build = ROOT / "build"
    for folder in ("site", "site-pages", "site-theme"):
        shutil.rmtree(build / folder, ignore_errors=True)
    copy_pages(ROOT, build / "site-pages")
    for folder, tag in SEARCH_FILTERS.items():
        (build / "site-pages" / folder / ".meta.yml").write_text(json.dumps({"tags": [tag], "hide": ["tags"]}), encoding="utf-8")
    shutil.copytree(CONFIGURATION / "theme", build / "site-theme")
    shutil.copy(MERMAID, build / "site-theme" / "assets" / "mermaid.js")
    settings = {
        "INHERIT": str(CONFIGURATION / "zensical.yml"),
        "docs_dir": "site-pages",
        "site_dir": "site",
        "theme": {"custom_dir": "site-theme"},
        "nav": navigation((ROOT / "docs" / "README.md").read_text(encoding="utf-8")),
    }
    (build / "site.yml").write_text(json.dumps(settings, indent=2), encoding="utf-8")
    command = [sys.executable, "-m", "zensical", "build", "--clean", "--strict", "--config-file", str(build / "site.yml")]
    if status := subprocess.run(command, check=False).returncode:
        return status
    index_file = build / "site" / "search.json"
    index = json.loads(index_file.read_text(encoding="utf-8"))
    keywords = keyword_items(index["items"], tomllib.loads((CONFIGURATION / "keywords.toml").read_text(encoding="utf-8")))
    rank_guides_first(index["items"])
    for item in index["items"]:
        # The hyphen separates words, so "plugin" would not find "plug-in". The reverse works.
        item["text"] = re.sub(r"\b([Pp])lug-in", r"\1lugin", item["text"])
    index["items"] = keywords + index["items"]
    index_file.write_text(json.dumps(index), encoding="utf-8")
    return 0


if __name__ == "__main__":
    sys.exit(main())
