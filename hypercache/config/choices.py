"""Case-insensitive lookup of names that a user typed, with "did you mean" suggestions."""

import difflib
from typing import TYPE_CHECKING

from hypercache.errors import ConfigurationError

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping


def choose[Meant](what: str, name: str, known: Mapping[str, Meant]) -> Meant:
    """Return the value for a name. Case is ignored unless two names differ only in case.

    ``what`` names the setting in errors. Raises ConfigurationError for an unknown name; the text lists all known ones.
    """
    if name in known:
        return known[name]
    folded = name.strip().casefold()
    for each, value in known.items():
        if each.casefold() == folded:
            return value
    listed = ", ".join(sorted(known)) or "none"
    raise ConfigurationError(f"{what} = {name!r} is unknown; known are: {listed}{did_you_mean(name, known)}")


def did_you_mean(name: str, known: Iterable[str], likeness: float = 0.5) -> str:
    """Return an error suffix that suggests the most similar name; empty if none reaches ``likeness`` (0 to 1)."""
    by_folded = {each.casefold(): each for each in known}
    close = difflib.get_close_matches(name.strip().casefold(), by_folded, 1, likeness)
    return f"; did you mean {by_folded[close[0]]}?" if close else ""
