"""Finds the fields that a query names, and checks that they allow its conditions."""

from typing import TYPE_CHECKING

from hypercache.errors import CommandError
from hypercache.search.arguments import quoted

if TYPE_CHECKING:
    from hypercache.search.schema import Field, Schema


def searchable_field(schema: Schema, name: bytes) -> Field:
    """Look up a field. Raises CommandError unless it is indexed."""
    field = schema.fields.get(name)
    if field is None:
        raise CommandError(f"ERR Unknown field {quoted(name)}")
    if "NOINDEX" in field.flags:
        raise CommandError(f"ERR field {quoted(name)} is declared with NOINDEX and cannot be searched")
    return field


def typed(field: Field, expected: str) -> Field:
    """Return the field. Raises CommandError if it has another type."""
    if field.type != expected:
        raise CommandError(f"ERR Syntax error: field {quoted(field.name)} is of type {field.type}, but is queried as {expected}")
    return field


def require_flag(field: Field, flag: str, purpose: str) -> None:
    """Raise CommandError unless the field is declared with ``flag``."""
    if flag not in field.flags:
        # Clients look for the second sentence.
        raise CommandError(f"ERR {purpose} needs {flag} for field {quoted(field.name)}. Use `{flag}` in field creation")
