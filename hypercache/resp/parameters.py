"""Run-time settings for CONFIG GET and CONFIG SET, under Redis' names."""

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import msgspec

from hypercache.errors import CommandError

_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,18}")
_MEMORY: Final = re.compile(r"([0-9]{0,18})([a-z]*)")
_LARGEST: Final = (1 << 63) - 1
_UNITS: Final = {"": 1, "b": 1, "k": 1000, "kb": 1024, "m": 1000**2, "mb": 1024**2, "g": 1000**3, "gb": 1024**3}


class Parameter(msgspec.Struct, frozen=True):
    """One setting."""

    name: str
    read: Callable[[], str]  # returns the value as text
    # Sets the value from text, and raises ValueError with the reason if it is invalid. None for an immutable setting.
    write: Callable[[str], None] | None = None
    alias_of: str = ""  # the main name, if this is an older one


class Parameters:
    """The settings of a node."""

    def __init__(self, parameters: Sequence[Parameter]) -> None:
        self._by_name = {parameter.name: parameter for parameter in parameters}

    def __iter__(self) -> object:
        return iter(self._by_name.values())

    def all(self) -> Mapping[str, Parameter]:
        """Return the settings by name."""
        return self._by_name

    def main_name(self, name: str) -> str:
        """Return the main name of a parameter in lower case, given any of its names."""
        parameter = self._by_name.get(name.lower())
        return name if parameter is None else parameter.alias_of or parameter.name

    def set_all(self, pairs: Sequence[tuple[str, str]]) -> None:
        """Change several settings atomically. Raises CommandError for an unknown, repeated or immutable name, or a bad value."""
        chosen: list[tuple[Parameter, str]] = []
        for name, value in pairs:
            parameter = self._by_name.get(name.lower())
            if parameter is None:
                raise CommandError(f"ERR Unknown option or number of arguments for CONFIG SET - '{name}'")
            if any(parameter is other for other, _ in chosen):
                raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - duplicate parameter")
            if parameter.write is None:
                raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - can't set immutable config")
            chosen.append((parameter, value))
        before = [(parameter, parameter.read()) for parameter, _ in chosen]
        for done, (parameter, value) in enumerate(chosen):
            assert parameter.write is not None
            try:
                parameter.write(value)
            except ValueError as refusal:
                for undone, old in before[:done]:
                    assert undone.write is not None
                    undone.write(old)
                raise CommandError(f"ERR CONFIG SET failed (possibly related to argument '{parameter.name}') - {refusal}") from None


def parse_memory(value: str) -> int:
    """Parse a Redis memory size such as ``100``, ``100mb`` or ``5k``; empty means 0. Raises ValueError if it is invalid."""
    match = _MEMORY.fullmatch(value.lower())
    if match is None or match[2] not in _UNITS or (value and not match[1]):
        raise ValueError("argument must be a memory value")
    size = int(match[1] or 0) * _UNITS[match[2]]
    if size > _LARGEST:
        raise ValueError(f"argument must be between 0 and {_LARGEST} inclusive")
    return size


def parse_integer(value: str, lowest: int, highest: int) -> int:
    """Parse an integer. Raises ValueError if it is invalid or out of range."""
    if not _INTEGER.fullmatch(value):
        raise ValueError("argument couldn't be parsed into an integer")
    number = int(value)
    if not lowest <= number <= highest:
        raise ValueError(f"argument must be between {lowest} and {highest} inclusive")
    return number
