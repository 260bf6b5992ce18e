"""Predicts from a script's source which numbered databases it uses, so that they can get one primary before it starts.

A script cannot wait for that once it runs, and its writes cannot be undone.
"""

import re
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.resp.arguments import is_integer

if TYPE_CHECKING:
    from collections.abc import Sequence

_COMMANDS: Final = (b"select", b"move", b"copy", b"swapdb")
"""The commands that name a database. The compiled core repeats them in ``names_database_command``."""

_NAME_MAX_BYTES: Final = max(map(len, _COMMANDS))
_NAME: Final = re.compile(rb"""['"](%b)['"]""" % b"|".join(_COMMANDS))
_COMPUTED_COMMAND: Final = re.compile(rb"""call\s*\(\s*[^'"\s]""")
_TOKEN: Final = re.compile(rb"""'(?:\\.|[^'\\])*'|"(?:\\.|[^"\\])*"|[][(){},]""", re.DOTALL)
_CALL_MAX_BYTES: Final = 1024
"""The arguments of a longer call count as computed."""

_EXPANSIONS: Final = (b"unpack", b"...")


class DatabaseUse(NamedTuple):
    """The databases that a script's source names."""

    numbers: frozenset[int] = frozenset()
    is_computed: bool = False  # whether it may use any database
    computes_commands: bool = False  # whether its arguments may name a command

    def numbers_for(self, arguments: Sequence[bytes], count: int) -> Sequence[int]:
        """Return the databases that a call may use, of ``count`` in all."""
        if self.is_computed:
            return range(count)
        numbers = list(self.numbers)
        for index, argument in enumerate(arguments if self.computes_commands else ()):
            if len(argument) <= _NAME_MAX_BYTES and argument.lower() in _COMMANDS:
                numbers += map(int, filter(is_integer, arguments[index + 1 :]))
                break
        return sorted({number for number in numbers if 0 <= number < count})


def database_use(source: bytes) -> DatabaseUse:
    """Analyze the source of a script or library. The result may name too much."""
    source = source.lower()
    computes_commands = _COMPUTED_COMMAND.search(source) is not None
    numbers: set[int] = set()
    for found in _NAME.finditer(source):
        if source[max(0, found.start() - _CALL_MAX_BYTES) : found.start()].rstrip().endswith(b"("):
            named = _database_arguments(found[1], _arguments(source[found.end() : found.end() + _CALL_MAX_BYTES]))
        else:
            # A variable or a table may take the name to a call.
            named = None if computes_commands else []
        if named is None or not all(map(is_integer, named)):
            return DatabaseUse(is_computed=True)
        numbers.update(map(int, named))
    return DatabaseUse(frozenset(numbers), computes_commands=computes_commands)


def _arguments(text: bytes) -> list[bytes] | None:
    """Split the rest of a call into its further arguments, without their quotes. Return None if their number is unknown."""
    arguments, depth, start = [], 0, 0
    for token in _TOKEN.finditer(text):
        if not depth and token[0] in (b",", b")"):
            arguments.append(text[start : token.start()].strip().strip(b"'\""))
            start = token.end()
            if token[0] == b")":
                return None if any(each in arguments[-1] for each in _EXPANSIONS) else arguments[1:]
        depth += (token[0] in b"([{") - (token[0] in b")]}")
    return None


def _database_arguments(command: bytes, arguments: list[bytes] | None) -> list[bytes] | None:
    """Return the arguments of a command that are, or may lead to, database numbers."""
    if arguments is None:
        return None
    if command == b"copy":
        options = [each for each in arguments[2:] if each not in (b"db", b"replace")]
        return options if len(arguments) > 3 else []
    return arguments[1:] if command == b"move" else arguments
