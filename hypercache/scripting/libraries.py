"""Function libraries as they are replicated to all members."""

from typing import TYPE_CHECKING

import msgspec

if TYPE_CHECKING:
    from collections.abc import Iterable


class LibraryFunction(msgspec.Struct, frozen=True):
    """A function of a library."""

    name: str
    description: bytes | None = None  # optional description
    flags: tuple[str, ...] = ()  # Redis' flag names


class Library(msgspec.Struct, frozen=True):
    """A library of functions that clients can call."""

    name: str
    code: bytes
    functions: tuple[LibraryFunction, ...]  # in order of registration


def duplicate_function(libraries: Iterable[Library]) -> str:
    """Return the name of a function that is defined twice, ignoring case, or "" if there is none."""
    seen: set[str] = set()
    for library in libraries:
        for function in library.functions:
            name = function.name.lower()
            if name in seen:
                return function.name
            seen.add(name)
    return ""
