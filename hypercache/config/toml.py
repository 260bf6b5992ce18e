"""Reads and writes settings as TOML."""

import re
import tomllib
from itertools import accumulate
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.config.sections import WITH_SUBSECTIONS

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from tomlkit.items import Item

    from hypercache.config.sections import Settings

_HEADER_OR_KEY: Final = re.compile(r"\[+(?P<header>[\w\s.'\"-]+)\]+\s*(#|$)|(?P<key>[\w\s.'\"-]+)=")


def assignments(text: str) -> list[tuple[str, Any, int]]:
    """Return the name, the value and the line of each setting in a text. Raises tomllib.TOMLDecodeError.

    A name is ``section.key`` in lower case, or only the key if it is outside of any section.
    """
    lines = _first_lines(text)
    return [(name, value, max(lines.get(each, 1) for each in _paths(name))) for name, value in _named("", tomllib.loads(text))]


def _named(section: str, content: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the values of a section and its subsections with their full names."""
    for key, value in content.items():
        name = f"{section}.{_normalized(key)}" if section else _normalized(key)
        if isinstance(value, dict) and section in ("", *WITH_SUBSECTIONS):
            yield from _named(name, value)
        else:
            yield name, value


def _first_lines(text: str) -> dict[str, int]:
    """Return the first line of each section and key, for messages. tomllib has no positions for valid input."""
    lines: dict[str, int] = {}
    section = ""
    for number, line in enumerate(text.split("\n"), 1):
        if match := _HEADER_OR_KEY.match(line.strip()):
            name = _normalized(re.sub(r"[\s'\"]", "", match["header"] or match["key"]))
            if match["header"]:
                section, name = f"{name}.", ""
            for path in _paths(section + name):
                lines.setdefault(path, number)
    return lines


def _paths(name: str) -> Iterator[str]:
    """Return ``a``, ``a.b`` and ``a.b.c`` for ``a.b.c``."""
    return accumulate(name.split("."), "{}.{}".format)


def _normalized(name: str) -> str:
    """Normalize a name: lower case, with underscores."""
    return name.lower().replace("-", "_")


def as_data(settings: Settings) -> dict[str, dict[str, Any]]:
    """Return the settings by section and key. A subsection is named like ``plugins.NAME``."""
    data: dict[str, dict[str, Any]] = msgspec.to_builtins(settings)
    for parent in WITH_SUBSECTIONS:
        for name, value in data[parent].pop("sections"):
            section, _, key = f"{parent}.{name}".rpartition(".")
            data.setdefault(section, {})[key] = value
    return data


def as_toml(settings: Settings, origins: Mapping[str, str] | None = None) -> str:
    """Return the settings as TOML that loads to the same values. Comments name their ``origins``."""
    sections = as_data(settings)
    for section, content in sections.items():
        for key in content:
            # A secret that came from a file is not printed.
            if content.get(f"{key}_file") and not section.startswith("plugins."):
                content[key] = ""
    return sections_as_toml(sections, origins or {})


def sections_as_toml(sections: Mapping[str, Mapping[str, Any]], comments: Mapping[str, str]) -> str:
    """Return values by section and key as TOML. ``comments`` are by ``section.key``."""
    # Imported late, because a node never writes TOML.
    import tomlkit

    texts = []
    for section, content in sections.items():
        items = {key: _inline(value) for key, value in content.items()}
        for key, item in items.items():
            if comment := comments.get(f"{section}.{key}"):
                item.comment(comment).trivia.comment_ws = "  "
        texts.append(f"[{section}]\n{tomlkit.dumps(items)}")
    return "\n".join(texts)


def as_toml_value(value: Any) -> str:
    """Return a value as it stands after the equals sign."""
    return _inline(value).as_string()


def _inline(value: Any) -> Item:
    import tomlkit

    # Within an array, tomlkit writes tables inline.
    array = tomlkit.array()
    array.append(_without_none(msgspec.to_builtins(value, str_keys=True, enc_hook=str)))
    return array.item(0)


def _without_none(value: Any) -> Any:
    """TOML has no null. Omit it from tables, and elsewhere write the string that msgspec converts to None."""
    if isinstance(value, dict):
        return {key: _without_none(each) for key, each in value.items() if each is not None}
    if isinstance(value, list | tuple):
        return [_without_none(each) for each in value]
    return "null" if value is None else value
