"""Settings as TOML: read statement by statement, so that each value has its line, and all that is wrong is found at once."""

from __future__ import annotations

import json
import re
import tomllib
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.config.sections import secret_names

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from hypercache.config.sections import Settings

_LINE: Final = re.compile(r"\(at line ([0-9]+), column [0-9]+\)$")
"""How tomllib's errors end, unless more text might have helped."""

_BEGINNING: Final = re.compile(r"\s*(\[[\w\s.'\"-]+\]|['\"]?[\w.-]+['\"]?\s*=)")
_PLAIN: Final = re.compile(r"\s*([\w.-]+)\s*[=:]\s*(.*?)\s*(?:\s#.*)?")
_QUOTES: Final = "\"'`´“”„‘’‚«»"


class Statement(msgspec.Struct, frozen=True):
    """A setting that stands in a text."""

    name: str  # ``section.key``, in small letters; the key alone where no section has begun
    value: Any  # as TOML has it
    line: int  # where it begins, from 1


class Fault(msgspec.Struct, frozen=True):
    """What is no TOML."""

    line: int  # where, from 1
    reason: str
    name: str = ""  # the setting that was meant, as far as that can be told


def statements(text: str) -> tuple[list[Statement], list[Fault]]:
    """Return what a text says, and what in it is wrong."""
    found: list[Statement] = []
    faults: list[Fault] = []
    lines: dict[str, int] = {}
    section = ""
    for line, content in _parts(text):
        if isinstance(content, Fault):
            faults.append(Fault(line, content.reason, f"{section}.{content.name}"))
            continue
        if isinstance(content, str):
            section = content
            said = [Statement(f"[{section}]", None, line)]
        else:
            said = [Statement(name, value, line) for name, value in _named(section, content)]
            found += said
        for each in said:
            first = lines.setdefault(each.name, line)
            if first != line:
                way = "put its settings there" if each.name.startswith("[") else "leave one of them"
                faults.append(Fault(line, f"{each.name} stands in line {first} already; {way}"))
    if not faults:
        try:
            tomllib.loads(text)
        except tomllib.TOMLDecodeError as error:
            # What only shows when all is seen together, such as a section that was begun by a dotted key.
            at = _LINE.search(str(error))
            faults.append(Fault(int(at[1]) if at else 1, f"is no TOML: {error}"))
    return found, faults


def _parts(text: str) -> Iterator[tuple[int, Fault | str | dict[str, Any]]]:
    """Yield each statement's first line, and what it is: a section's name, keys with their values, or no TOML.

    A statement is the shortest run of lines that is TOML by itself.
    """
    lines = text.replace("\r\n", "\n").split("\n")
    at = 0
    while at < len(lines):
        content, end = _statement(lines, at)
        yield at + 1, content
        at = end


def _statement(lines: list[str], at: int) -> tuple[Fault | str | dict[str, Any], int]:
    """Return the statement that begins in a line, and the line behind it, both counted from 0."""
    reason, wrong = "", len(lines)
    for end in range(at + 1, len(lines) + 1):
        source = "\n".join(lines[at:end])
        try:
            content = tomllib.loads(source)
        except tomllib.TOMLDecodeError as error:
            # The first says what is wrong with the line; what more lines bring on is no cause.
            reason = reason or str(error).rpartition(" (")[0]
            place = _LINE.search(str(error))
            if place is not None:
                wrong = at + int(place[1])
                break
        else:
            return (_section(content) if source.lstrip().startswith("[") else content), end
    reason += _nearest(lines[at]) if wrong == at + 1 else f"; it does not end, or line {wrong} is wrong"
    behind = (number for number in range(at + 1, len(lines)) if _BEGINNING.match(lines[number]))
    return Fault(at + 1, f"{_shown(lines[at])} is no TOML: {reason}", _plain(lines[at].partition("=")[0].strip())), next(
        behind, len(lines)
    )


def _section(content: dict[str, Any]) -> str:
    """Return the name of the section that a header begins, with dots where it is one within another."""
    names = []
    while content:
        [(name, inner)] = content.items()
        names.append(name)
        content = inner if isinstance(inner, dict) else {}
    return _plain(".".join(names))


def _named(section: str, content: dict[str, Any]) -> Iterator[tuple[str, Any]]:
    """Yield the settings of a statement by their full names."""
    for key, value in content.items():
        if section:
            yield f"{section}.{_plain(key)}", value
        elif isinstance(value, dict):
            yield from _named(_plain(key), value)
        else:
            yield _plain(key), value


def _plain(name: str) -> str:
    """Return a name in the form that all settings have."""
    return name.lower().replace("-", "_")


def _shown(line: str) -> str:
    """Return a line for an error, without the secret that may stand in it."""
    name = line.partition("=")[0].strip()
    return f"{name} = …" if _is_secret(name) else repr(line.strip())


def _is_secret(name: str) -> bool:
    return _plain(name).rpartition(".")[2] in {secret.rpartition(".")[2] for secret in secret_names()}


def _nearest(line: str) -> str:
    """Return the end of an error that says how a line might have been meant: quotes are missing, or of another kind."""
    match = _PLAIN.fullmatch(line)
    if match is None:
        return ""
    name, value = match[1], match[2].strip(_QUOTES)
    if _is_secret(name):
        return f'; did you mean {name} = "…"?'
    for meant in (value.lower(), json.dumps(value, ensure_ascii=False)):
        try:
            tomllib.loads(f"{name} = {meant}")
        except tomllib.TOMLDecodeError:
            continue
        return f"; did you mean {name} = {meant}?"
    return ""


def as_toml(settings: Settings, origins: Mapping[str, str] | None = None) -> str:
    """Return the settings as TOML that loads back to the same. Comments name the ``origins`` of values."""
    lines: list[str] = []
    for section, content in msgspec.to_builtins(settings).items():
        lines.append(f"[{section}]")
        for key, value in content.items():
            # A secret that stands in a file of its own is read from there.
            held = "" if content.get(f"{key}_file") else value
            origin = (origins or {}).get(f"{section}.{key}")
            lines.append(f"{key} = {_toml(held)}{f'  # {origin}' if origin else ''}")
        lines.append("")
    return "\n".join(lines)


def _toml(value: Any) -> str:
    # JSON's texts, numbers, booleans and lists are TOML's as well.
    return msgspec.json.encode(value).decode()
