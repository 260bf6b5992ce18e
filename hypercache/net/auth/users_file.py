"""Users file in the format of Redis' ``aclfile``: one ``user NAME RULE …`` per line."""

import re
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from hypercache.config.choices import did_you_mean
from hypercache.config.pipes import PIPES
from hypercache.config.saved_text import read_text
from hypercache.errors import CommandError, ConfigurationError
from hypercache.net.auth.keyfile import replace_file
from hypercache.private_files import make_private
from hypercache.resp.acl.rules import Selector, User, changed

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.resp.acl.catalogue import Catalogue

_EXAMPLE: Final = "user billing on >secret ~invoice:* +@read"
_PERMISSION: Final = re.compile(r"\(? *(?:[-+~%&]|db=)[^<>]*", re.IGNORECASE)


class UsersFile:
    """An ACL file. Empty lines and lines that start with ``#`` are ignored."""

    def __init__(self, path: str) -> None:
        self._path = path

    def read(self, catalogue: Catalogue | None, *, all_channels: bool = False) -> dict[str, User]:
        """Return the users by name. Without a catalogue, command names are not checked.

        With ``all_channels``, users and selectors start with all channels (``acl-pubsub-default``).
        Raises a ConfigurationError that lists all errors in the file and how to fix them.
        """
        users: dict[str, User] = {}
        numbers: dict[str, int] = {}
        problems = []
        for number, line in enumerate(read_text(self._path, "the users file").splitlines(), 1):
            words = line.split()
            if not words or words[0].startswith("#"):
                continue
            problem = ""
            if words[0].lower() != "user" or len(words) < 2:
                problem = f"a line begins with the word user and a name, as in: {_EXAMPLE}"
            elif words[1] in numbers:
                # The name is not shown, because it may be a misplaced password.
                problem = f"line {numbers[words[1]]} defines this user too; put all of its rules on one line"
            else:
                numbers[words[1]] = number
                try:
                    users[words[1]] = _user([word.encode() for word in words[2:]], catalogue, all_channels=all_channels)
                except CommandError as refusal:
                    problem = _explained(refusal.line, catalogue)
            if problem:
                problems.append(f"{self._path}:{number}: {problem}")
        if problems:
            raise ConfigurationError("; ".join(problems))
        return users

    def write(self, lines: Iterable[bytes]) -> None:
        """Replace the file's contents with these lines. Raises ConfigurationError if it cannot be written."""
        if str(Path(self._path).absolute()) in PIPES.delivered:
            raise ConfigurationError(f"{self._path} cannot be written: it is a pipe")
        path = Path(self._path).resolve()
        try:
            # The new file gets the mode of the old one.
            make_private(path)
            replace_file(path, b"".join(line + b"\n" for line in lines), path.stat() if path.exists() else None)
        except OSError as error:
            raise ConfigurationError(f"{path} cannot be written: {error.strerror}") from None


def _user(rules: list[bytes], catalogue: Catalogue | None, *, all_channels: bool) -> User:
    """Return the user of a line. Raises CommandError for an invalid rule."""
    if all_channels:
        # A channel pattern is an error after all channels. Such a line gets only its patterns, so that it does not prevent a start.
        with suppress(CommandError):
            return changed(User(root=Selector(all_channels=True)), rules, catalogue, all_channels=True)
    return changed(User(), rules, catalogue)


def _explained(refusal: str, catalogue: Catalogue | None) -> str:
    """Describe a rule's error, with a spelling suggestion. Passwords are never included."""
    rule, _, reason = refusal.removeprefix("ERR ").removeprefix("Error in ACL SETUSER modifier '").rpartition("': ")
    if not rule or rule[0] in "<>#!":
        return reason
    if not _PERMISSION.fullmatch(rule):
        # It may be a password that lacks its mark, or a part of one.
        return f"{reason}; write rules without quotes, and passwords without spaces, as in: {_EXAMPLE}"
    return f"'{rule}': {reason}{did_you_mean(rule[1:], catalogue.names) if catalogue and rule[0] in '+-' else ''}"
