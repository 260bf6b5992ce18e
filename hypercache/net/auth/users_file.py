"""A file of users in Redis' format (its ``aclfile``): a line each, ``user NAME RULE …``."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Final

from hypercache.config.choices import did_you_mean
from hypercache.config.saved_text import read_text
from hypercache.errors import CommandError, ConfigurationError
from hypercache.net.auth.keyfile import replace_file
from hypercache.resp.acl.rules import User, changed

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.resp.acl.catalogue import Catalogue

_EXAMPLE: Final = "user billing on >secret ~invoice:* +@read"


class UsersFile:
    """Such a file. Empty lines, and those that begin with ``#``, say nothing."""

    def __init__(self, path: str) -> None:
        self._path = path

    def read(self, catalogue: Catalogue | None) -> dict[str, User]:
        """Return the users by name; without a catalogue, command names are not checked.

        Raises a ConfigurationError that lists all faults of the file, and what to do.
        """
        users: dict[str, User] = {}
        faults = []
        for number, line in enumerate(read_text(self._path, "the file of users").splitlines(), 1):
            words = line.split()
            if not words or words[0].startswith("#"):
                continue
            fault = ""
            if words[0].lower() != "user" or len(words) < 2:
                fault = f"a line begins with the word user and a name, as in: {_EXAMPLE}"
            elif words[1] in users:
                fault = f"user {words[1]!r} is there twice; put all of its rules into one line"
            else:
                try:
                    users[words[1]] = changed(User(), [word.encode() for word in words[2:]], catalogue)
                except CommandError as refusal:
                    fault = _explained(refusal.line, catalogue)
            if fault:
                faults.append(f"{self._path}:{number}: {fault}")
        if faults:
            raise ConfigurationError("; ".join(faults))
        return users

    def requires_login(self) -> bool:
        """Return whether the file turns the default user off or gives it a password. Raises as `read` does."""
        default = self.read(None).get("default")
        return default is not None and not (default.enabled and default.nopass)

    def write(self, lines: Iterable[bytes]) -> None:
        """Have the file hold these lines, and no others. Raises ConfigurationError where it cannot be written."""
        path = Path(self._path).resolve()
        try:
            replace_file(path, b"".join(line + b"\n" for line in lines), path.stat() if path.exists() else None)
        except OSError as error:
            raise ConfigurationError(f"{path} cannot be written: {error.strerror}") from None


def _explained(refusal: str, catalogue: Catalogue | None) -> str:
    """Return what is wrong with a rule, and what may be meant; a password is not shown."""
    rule, _, reason = refusal.removeprefix("ERR ").removeprefix("Error in ACL SETUSER modifier '").rpartition("': ")
    if not rule or rule[0] in "<>#!":
        return reason
    return f"'{rule}': {reason}{did_you_mean(rule[1:], catalogue.names) if catalogue and rule[0] in '+-' else ''}"
