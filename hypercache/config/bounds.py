"""`Spec`, the type annotation that declares a setting's unit, range and other constraints."""

from typing import Final, Literal, NamedTuple

MAX_INTEGER: Final = (1 << 63) - 1
MAX_SECONDS: Final = 1e11
"""About 3,000 years: a time that far ahead still fits into a stamp."""


class Spec(NamedTuple):
    """Rules for the value of a setting, declared as ``Annotated[int, Spec(...)]``.

    Attributes:
        unit: allows suffixes: ``64mb`` for bytes; ``500ms``, ``30s``, ``5m``, ``2h`` and ``1d`` for seconds.
        min: the smallest number; 0 by default.
        max: the largest number; None for `MAX_INTEGER` or `MAX_SECONDS`.
        choices: the only strings that are allowed, also in a list.
        path: a file name, in which ``~`` is the home directory.
        secret: never shown in a message or by ``config show``, whatever its type. It may be read from the file that the setting
            with the suffix ``_file`` names. A setting with a name such as ``password``, ``token`` or ``api_key`` is never shown
            either.
        advertised: sent to other nodes in Hello, which limits its length.
    """

    unit: Literal["", "bytes", "seconds"] = ""
    min: float = 0
    max: float | None = None
    choices: tuple[str, ...] = ()
    path: bool = False
    secret: bool = False
    advertised: bool = False
