"""Every field in a log format has an argument. Twisted formats lazily, so a mismatch would only show when the line is needed."""

import ast
import re
from pathlib import Path
from string import Formatter

import pytest

import hypercache

LEVELS = {"debug", "info", "warn", "error", "critical", "failure"}


def missing_fields(source: str) -> list[tuple[int, str]]:
    """Return the line and the name of each field without an argument."""
    if not any(f".{level}(" in source for level in LEVELS):
        return []
    missing = []
    for call in ast.walk(ast.parse(source)):
        if not (isinstance(call, ast.Call) and isinstance(call.func, ast.Attribute) and call.func.attr in LEVELS and call.args):
            continue
        text, given = call.args[0], {keyword.arg for keyword in call.keywords}
        if isinstance(text, ast.Constant) and isinstance(text.value, str) and None not in given:
            fields = {re.split(r"[.\[(]", field)[0] for _, field, _, _ in Formatter().parse(text.value) if field}
            missing += [(call.lineno, field) for field in fields - given if not field.startswith("log_")]
    return missing


def test_a_field_without_an_argument_is_found() -> None:
    assert missing_fields('_log.warn("{node} failed: {error.reason}", node=1, fault=2)') == [(1, "error")]


@pytest.mark.medium
def test_every_field_of_a_log_format_has_an_argument() -> None:
    paths = Path(hypercache.__file__).parent.rglob("*.py")
    assert {path.name: missing for path in paths if (missing := missing_fields(path.read_text()))} == {}
