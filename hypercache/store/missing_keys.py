"""Tokens for watched keys that do not exist.

A missing key has no stamp, so WATCH gets a token instead. A write of the key revokes the token: EXEC then sees a change even if the
key has been deleted again. Clients of all nodes share the tokens and do not release them. At the limit the oldest token is revoked,
which aborts the transactions that depend on it.

A token has the store's latest stamp. After a takeover, the new primary accepts it for 30 s if the key has no later tombstone.
"""

import re
from collections import OrderedDict
from typing import TYPE_CHECKING, Final

from hypercache.store._limits import WATCHED_MISSING_MAX_BYTES
from hypercache.store.marked_slots import MarkedSlots

if TYPE_CHECKING:
    from collections.abc import Callable

_ENTRY_BYTES: Final = 256
"""Approximate memory of an entry, excluding the key."""

_TOKEN: Final = re.compile(rb"missing (\d{1,40}) (\d{1,20}) \d+")


def parse_token(mark: bytes) -> tuple[int, int] | None:
    """Return the stamp and the Unix milliseconds of a token; None for any other mark."""
    match = _TOKEN.fullmatch(mark)
    return None if match is None else (int(match[1]), int(match[2]))


class MissingKeys:
    """The tokens of one store. Its table calls `discard` for each write (`Table.report_writes`)."""

    def __init__(self) -> None:
        self._marked = MarkedSlots()
        self.slots = self._marked.flags  # 1 for each slot with a token, so that writes to other slots skip the lookup
        self._tokens: OrderedDict[bytes, bytes] = OrderedDict()
        self._used_bytes = 0
        self._issued = 0

    def token(self, key: bytes, stamp: int, now_ms: int = 0) -> bytes:
        """Return the token of a missing key.

        ``stamp``, the store's latest, makes it unique across nodes and restarts. With ``now_ms``, another node can check it.
        """
        token = self._tokens.get(key)
        if token is not None:
            self._tokens.move_to_end(key)
            return token
        self._used_bytes += len(key) + _ENTRY_BYTES
        while self._used_bytes > WATCHED_MISSING_MAX_BYTES and self._tokens:
            self.discard(next(iter(self._tokens)))
        self._marked.add(key)
        self._issued += 1
        token = self._tokens[key] = b"missing %d %d %d" % (stamp, now_ms, self._issued)
        return token

    def discard(self, key: bytes) -> None:
        """Revoke the token of a key, if it has one."""
        if self._tokens.pop(key, None) is not None:
            self._used_bytes -= len(key) + _ENTRY_BYTES
            self._marked.remove(key)

    def discard_if(self, condition: Callable[[bytes], bool]) -> None:
        """Revoke the tokens of all keys that meet a condition."""
        for key in [key for key in self._tokens if condition(key)]:
            self.discard(key)
