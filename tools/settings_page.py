#!/usr/bin/env python3
"""Writes docs/reference/settings.md from the declarations of the settings, and from the comments of etc/node.toml."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Final, get_type_hints

import msgspec

from hypercache.config import Settings
from hypercache.config.bounds import CHOICES, HIGHEST, LOWEST, SHARES, SIZES
from hypercache.roles.settings.reload import LIMITS, PARAMETERS

ROOT: Final = Path(__file__).parents[1]
EXAMPLE: Final = ROOT / "etc" / "node.toml"
PAGE: Final = ROOT / "docs" / "reference" / "settings.md"

HEAD: Final = """
# All settings

`make pages` generates this page. [Configuration](../guide/configuration.md) explains how to set these; none is required.
A start takes them all; the table says which of them SIGHUP takes, too.
"""

_SETTING: Final = re.compile(r"#(\w+) = ")
_UNITS: Final = ((1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb"))


def comments() -> dict[str, str]:
    """Return what etc/node.toml says of each section and setting; a comment holds for all settings below it up to the next."""
    found: dict[str, str] = {}
    section, ended = "", False
    said: list[str] = []
    for line in EXAMPLE.read_text(encoding="utf-8").splitlines():
        if setting := _SETTING.match(line):
            found[f"{section}.{setting[1]}"] = " ".join(said)
            ended = True
        elif line.startswith("["):
            section = line.strip("[]")
            found[section] = " ".join(said)
            said = []
        elif line.startswith("#"):
            said = [] if ended else said
            said.append(line[1:].strip())
            ended = False
        else:
            said, ended = [], False
    return found


def default(name: str, value: object) -> str:
    """Return a default as people write it."""
    if name in SIZES and value:
        assert isinstance(value, int)
        for unit, ending in _UNITS:
            if value % unit == 0:
                return f"{value // unit}{ending}"
    return msgspec.json.encode(value).decode().removesuffix(".0")


def bounds(name: str, kind: object) -> str:
    """Return what a setting may be."""
    if name in CHOICES:
        return ", ".join(CHOICES[name])
    if kind not in (int, float):
        return "true, false" if kind is bool else "list" if kind is not str else "text"
    what = "bytes" if name in SIZES else "number" if kind is int or name in SHARES else "seconds"
    least, most = LOWEST.get(name), HIGHEST.get(name)
    if most is not None and most < 1 << 20:
        return f"{what}, {least or 0:g} to {most:g}"
    return what if least is None else f"{what}, from {least:g}"


def taken(name: str) -> str:
    """Return how a setting changes while a node runs; nothing where only a start takes it."""
    if name in PARAMETERS:
        return f". SIGHUP takes it, and CONFIG SET as `{PARAMETERS[name]}`"
    return ". SIGHUP takes it" if name in LIMITS else ""


def page() -> str:
    """Return the page."""
    said = comments()
    lines = [*HEAD.strip().splitlines(), ""]
    for section, cls in get_type_hints(Settings).items():
        lines += [f"## `[{section}]`", ""]
        if said[section]:
            lines += [said[section], ""]
        lines += ["| setting | default | may be | says |", "|---|---|---|---|"]
        for key, kind in get_type_hints(cls).items():
            name = f"{section}.{key}"
            shown = default(name, getattr(getattr(Settings(), section), key))
            # What is said of one port's certificates holds for all three.
            text = (said[name] or said.get(f"cluster_tls.{key}", "")) + taken(name)
            lines.append(f"| `{name}` | `{shown}` | {bounds(name, kind)} | {text.replace('|', chr(92) + '|')} |")
        lines.append("")
    return "\n".join(lines)


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
