#!/usr/bin/env python3
"""Generates etc/helm/settings.json from the setting declarations. The chart checks the value `settings` against it."""

import json
from pathlib import Path
from typing import Any, Final

from hypercache.config.bounds import MAX_INTEGER, MAX_SECONDS
from hypercache.config.sections import setting_names, setting_specs
from hypercache.config.values import _UNITS

FILE: Final = Path(__file__).parents[1] / "etc" / "helm" / "settings.json"
_TYPES: Final = {str: "string", bool: "boolean", int: "integer", float: "number"}


def rule_of(name: str) -> dict[str, Any]:
    """Return the type of a setting, and its choices or its range and unit."""
    kind, spec = setting_names()[name], setting_specs()[name]
    rule: dict[str, Any] = {"type": _TYPES.get(kind, "list")}
    if spec.choices and kind is str:
        rule["choices"] = spec.choices
    elif kind in (int, float):
        rule |= {"min": spec.min, "max": spec.max or (MAX_INTEGER if kind is int else MAX_SECONDS), "unit": spec.unit}
    return rule


def generated() -> str:
    """Return the text of the file, with one setting or unit per line."""
    parts = {
        "units": {name: {suffix: float(factor) for suffix, factor in units.items()} for name, units in _UNITS.items()},
        "settings": {name: rule_of(name) for name in setting_names()},
    }
    bodies = {part: ",\n".join(f'    "{name}": {json.dumps(each)}' for name, each in rows.items()) for part, rows in parts.items()}
    return "{\n" + ",\n".join(f'  "{part}": {{\n{body}\n  }}' for part, body in bodies.items()) + "\n}\n"


if __name__ == "__main__":
    FILE.write_text(generated(), encoding="utf-8")
