"""Parser for `Command.syntax`: the arguments that COMMAND DOCS returns and redis-cli shows as hints.

- Types: ``&key``, ``#integer``, ``%double``, ``~pattern``, ``@unix-time``; a bare name is a string.
- Tokens: ``TOKEN`` alone, or before its argument (``EX:#seconds``).
- ``[optional]``, ``repeated...``, and ``repeated++`` if the token is repeated too.
- ``name=(one|of|these)`` and ``name={all of these}``.
"""

import re
from typing import Any, Final

_KINDS: Final = {"&": "key", "#": "integer", "%": "double", "~": "pattern", "@": "unix-time"}
_TOKEN: Final = re.compile(r"([^a-z\[\]({:|\s]+):")
_NAMED: Final = re.compile(r"([^\s=|(){}\[\]]+)=")
_WORD: Final = re.compile(r"(?:[^\s|(){}\[\].+]|\.(?!\.)|\+(?!\+))+")


class _Parser:
    """Parser for the syntax of one command."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._pos = 0
        self._keys = 0

    def arguments(self, end: str = "") -> list[dict[str, Any]]:
        """Parse arguments up to the delimiter ``end``."""
        found = []
        while self._pos < len(self._text) and self._text[self._pos] != end:
            if self._text[self._pos] in " |":
                self._pos += 1
            else:
                found.append(self._argument())
        self._pos += 1
        return found

    def _argument(self) -> dict[str, Any]:
        if self._text[self._pos] == "[":
            self._pos += 1
            (found,) = self.arguments("]")
            found["flags"] = ["optional", *found.get("flags", ())]
            return found
        token = self._take(_TOKEN)
        found = self._value(token)
        for sign, flags in (("...", ["multiple"]), ("++", ["multiple", "multiple_token"])):
            if self._text.startswith(sign, self._pos):
                self._pos += len(sign)
                found["flags"] = flags
        return found

    def _value(self, token: str) -> dict[str, Any]:
        name = self._take(_NAMED)
        opening = self._text[self._pos]
        if name and opening in "({":
            self._pos += 1
            kind, end = ("oneof", ")") if opening == "(" else ("block", "}")
            return {"name": name, "type": kind, **({"token": token} if token else {}), "arguments": self.arguments(end)}
        word = _WORD.match(self._text, self._pos)
        assert word is not None, self._text[self._pos :]
        self._pos = word.end()
        text = word[0]
        if text == '""':
            return {"name": "empty_string", "type": "pure-token", "token": ""}
        if name or (not token and text.upper() == text and text[0] not in _KINDS):
            return {"name": name or text.lower(), "type": "pure-token", "token": text}
        kind = _KINDS.get(text[0], "string")
        found: dict[str, Any] = {
            "name": text if kind == "string" else text[1:],
            "type": kind,
            **({"token": token} if token else {}),
        }
        if kind == "key":
            found["key_spec_index"] = self._keys
            self._keys += 1
        return found

    def _take(self, pattern: re.Pattern[str]) -> str:
        match = pattern.match(self._text, self._pos)
        if match is None:
            return ""
        self._pos = match.end()
        return match[1]


def arguments_of(syntax: str) -> list[dict[str, Any]]:
    """Return a command's arguments in the format of COMMAND DOCS."""
    return _Parser(syntax).arguments()
