"""Generates docs/reference/api from the docstrings of the names that docs/reference/public-api.md declares.

Each section of that page becomes one page, except that all zope interfaces are on the page of the section "Plug-in interfaces".
Run it as ``python -m tools.api_pages``.
"""

import re
import textwrap
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from zope.interface.interface import InterfaceClass

from tools import public_api
from tools.docstrings import Definition, Docstring, define

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

FOLDER: Final = public_api.PAGE.parent / "api"
INTERFACES: Final = "Plug-in interfaces"

_SECTION: Final = re.compile(r"^## (.+)\n", re.MULTILINE)
_CODE: Final = re.compile(r"``(.+?)``|`(.+?)`", re.DOTALL)
_EXAMPLE: Final = re.compile(r"((?:\A|(?<=\n\n))(?: {4}.*(?:\n+|\Z))+)")


class Name(NamedTuple):
    """A public name, with the title of its page."""

    page: str
    module: str
    value: Any
    definition: Definition


def slug(heading: str) -> str:
    """Return GitHub's anchor for a heading."""
    return re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-")


def names() -> list[Name]:
    """Return the public names in the order of the page. A class that two modules export is described once."""
    text = public_api.PAGE.read_text(encoding="utf-8")
    members = {each.name: each.members for each in public_api.declarations(text)}
    _, *parts = _SECTION.split(text)
    found: dict[tuple[str, int], Name] = {}
    for title, section in zip(parts[::2], parts[1::2], strict=True):
        for each in public_api.declared_names(section):
            value = getattr(import_module(each.module), each.name)
            definition = define(each.module, each.name, members[each.name], constructed=each.constructed)
            page = INTERFACES if isinstance(value, InterfaceClass) else title
            found.setdefault((each.name, id(value)), Name(page, each.module, value, definition))
    return list(found.values())


def undocumented(public: list[Name]) -> list[str]:
    """Return the names and members that have no docstring."""
    missing = []
    for name in public:
        definition = name.definition
        path = f"{name.module}.{definition.name}"
        if not definition.docstring.prose:
            missing.append(path)
        missing += [f"{path}.{each.name}" for each in definition.attributes if not each.text]
        missing += [f"{path}.{each.name}" for each in definition.methods if not each.docstring.prose]
    return missing


class Writer:
    """Writes the Markdown of one page. A public name in a docstring becomes a link."""

    def __init__(self, title: str, public: list[Name]) -> None:
        self._title = title
        self._names = sorted(
            (each for each in public if each.page == title), key=lambda each: not isinstance(each.value, InterfaceClass)
        )
        self._classes = {each.value: each.definition.name for each in public if isinstance(each.value, type | InterfaceClass)}
        self._links: dict[str, str] = {}
        for each in public:
            page = "" if each.page == title else f"{slug(each.page)}.md"
            name = each.definition.name
            for heading in (name, *(f"{name}.{method.name}" for method in each.definition.methods)):
                self._links[f"{each.module}.{heading}"] = f"{page}#{slug(heading)}"
                # A function's bare name, such as `count`, may also be that of a parameter.
                if name in self._classes.values():
                    self._links[heading] = self._links[f"{each.value.__module__}.{heading}"] = f"{page}#{slug(heading)}"

    def page(self) -> str:
        """Return the page."""
        head = f"`make pages` generates this page from the docstrings of the [public API](../public-api.md#{slug(self._title)})."
        blocks = [f"# API: {self._title}", head, *(block for name in self._names for block in self._name(name))]
        return "\n\n".join(filter(None, blocks)) + "\n"

    def _name(self, name: Name) -> Iterator[str]:
        definition = name.definition
        yield f"## `{definition.name}`"
        source = f"from {name.module} import {definition.name}\n\n{definition.signature}"
        yield f"```py\n{source.strip()}\n```"
        yield from self._bases(name.value)
        yield from self._docstring(definition.docstring)
        if definition.attributes:
            yield "**Attributes**"
            yield "\n".join(self._item(each.name, each.text, each.annotation) for each in definition.attributes)
        for method in definition.methods:
            yield f"### `{definition.name}.{method.name}`"
            yield f"```py\n{method.signature}\n```"
            yield from self._docstring(method.docstring)

    def _bases(self, value: Any) -> Iterator[str]:
        """Name the nearest public or built-in base classes."""
        ancestors: Any = getattr(value, "__iro__" if isinstance(value, InterfaceClass) else "__mro__", ())
        known = [each for each in ancestors[1:-1] if each in self._classes or each.__module__ == "builtins"]
        nearest = [each for each in known if not any(each in other.__bases__ for other in known)]
        if nearest:
            yield self._inline(f"Extends {' and '.join(f'`{each.__name__}`' for each in nearest)}.")

    def _docstring(self, docstring: Docstring) -> Iterator[str]:
        yield from self._prose(docstring.prose)
        for section, text in docstring.sections.items():
            if section == "Args":
                yield "**Parameters**"
                yield "\n".join(self._item(name, item) for name, item in docstring.items(section).items())
            elif section == "Raises":
                yield "**Raises**"
                yield "\n".join(self._inline(f"- `{name}`: {item}") for name, item in docstring.items(section).items())
            else:
                first, *others = self._prose(text)
                yield from (f"**{section}:** {first}", *others)

    def _prose(self, text: str) -> Iterator[str]:
        """Yield paragraphs, and the indented examples between them as code blocks."""
        for index, part in enumerate(_EXAMPLE.split(text)):
            if index % 2:
                yield f"```py\n{textwrap.dedent(part).strip()}\n```"
            else:
                # As in reStructuredText, "::" announces an example. It prints as a colon only directly after a word.
                paragraphs = re.sub(r"(?<!\S)::$", "", part.strip()).strip()
                yield self._inline(re.sub(r"::$", ":", paragraphs))

    def _item(self, name: str, text: str, annotation: str = "") -> str:
        kind = f" (`{annotation}`)" if annotation else ""
        return f"- `{name}`" + self._inline(f"{kind}: {text}")

    def _inline(self, text: str) -> str:
        """Return prose as Markdown."""
        pieces, end = [], 0
        for match in _CODE.finditer(text):
            code = " ".join((match[1] or match[2]).split())
            pieces.append(escape(text[end : match.start()]))
            pieces.append(f"[`{code}`]({self._links[code]})" if code in self._links else f"`{code}`")
            end = match.end()
        return "".join([*pieces, escape(text[end:])])


def escape(text: str) -> str:
    """Return plain text as Markdown."""
    return re.sub(r"[\\*]|(?<!\w)_", r"\\\g<0>", text).replace("<", "&lt;")


def pages(public: list[Name]) -> dict[Path, str]:
    """Return the text of each page."""
    titles = dict.fromkeys(each.page for each in public)
    return {FOLDER / f"{slug(title)}.md": Writer(title, public).page() for title in titles}


def main() -> None:
    """Replace the pages."""
    generated = pages(names())
    FOLDER.mkdir(exist_ok=True)
    for path in FOLDER.glob("*.md"):
        path.unlink()
    for path, text in generated.items():
        path.write_text(text, encoding="utf-8")


if __name__ == "__main__":
    main()
