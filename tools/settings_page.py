#!/usr/bin/env python3
"""Generates docs/reference/settings.md from the setting declarations and the comments in etc/node.toml."""

import re
from pathlib import Path
from typing import Final

import msgspec

from hypercache.config import Settings
from hypercache.config.sections import setting_names, setting_specs
from hypercache.roles.settings.reload import CLUSTER_WIDE, LIMITS, PARAMETERS, TOKENS

ROOT: Final = Path(__file__).parents[1]
EXAMPLE: Final = ROOT / "etc" / "node.toml"
PAGE: Final = ROOT / "docs" / "reference" / "settings.md"

HEAD: Final = """
# Settings

`make pages` generates this page. [Configuration](../guide/configuration.md) explains how to set these; none is required.
A setting marked "Reloadable" can be changed with SIGHUP; the others need a restart.
"""

_SETTING: Final = re.compile(r"#(\w+) = ")
_UNITS: Final = ((1 << 30, "gb"), (1 << 20, "mb"), (1 << 10, "kb"))


def comments() -> dict[str, str]:
    """Return the comment in etc/node.toml for each section and setting. A comment applies until the next one."""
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
    """Format a default value, with a unit for sizes."""
    if setting_specs()[name].unit == "bytes" and value:
        assert isinstance(value, int)
        for unit, ending in _UNITS:
            if value % unit == 0:
                return f"{value // unit}{ending}"
    return msgspec.json.encode(value).decode().removesuffix(".0")


def bounds(name: str, kind: object) -> str:
    """Describe the allowed values of a setting."""
    spec = setting_specs()[name]
    if spec.choices:
        return ("" if kind is str else "list of ") + ", ".join(spec.choices)
    if kind not in (int, float):
        return "true, false" if kind is bool else "list" if kind is not str else "text"
    what = spec.unit or "number"
    if spec.max is not None and spec.max < 1 << 20:
        return f"{what}, {spec.min:g} to {spec.max:g}"
    return f"{what}, at least {spec.min:g}" if spec.min else what


def reload_note(name: str) -> str:
    """Return how a setting can be changed at run time, or an empty string if it needs a restart."""
    if name in PARAMETERS:
        return f". Reloadable; CONFIG SET `{PARAMETERS[name]}`" + (" applies to all nodes" if name in CLUSTER_WIDE else "")
    return ". Reloadable" if name in LIMITS or name.startswith(TOKENS) else ""


def page() -> str:
    """Return the page."""
    said = comments()
    lines = [*HEAD.strip().splitlines(), ""]
    for section in Settings.__struct_fields__:
        lines += [f"## `[{section}]`", ""]
        if said[section]:
            lines += [said[section], ""]
        lines += ["| setting | default | values | description |", "|---|---|---|---|"]
        for name, kind in setting_names().items():
            own_section, _, key = name.partition(".")
            if own_section != section:
                continue
            shown = default(name, getattr(getattr(Settings(), section), key))
            # The TLS sections share the comments of cluster_tls.
            text = (said[name] or said.get(f"cluster_tls.{key}", "")) + reload_note(name)
            lines.append(f"| `{name}` | `{shown}` | {bounds(name, kind)} | {text.replace('|', chr(92) + '|')} |")
        lines.append("")
    return "\n".join(lines)


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
