"""Decides when a blocking connection sends AUTH with a new token, and finds its reply among those of a pipeline."""

import time
from collections import deque
from typing import TYPE_CHECKING, Any, Final

from hiredis import ReplyError

from hypercache.caching._tokens import RETRY_SECONDS, log

if TYPE_CHECKING:
    from hypercache.caching._tokens import TokenSource

_TRANSACTION: Final = {b"MULTI": True, b"EXEC": False, b"DISCARD": False}


class Renewal:
    """The login of one connection, which has been accepted with ``token``."""

    def __init__(self, source: TokenSource, user: str | None, token: str) -> None:
        self.token = token  # the last one that was accepted
        self._source = source
        self._user = user
        self._offered = token  # the last one that was sent; empty after a refusal
        self._retry_at = 0.0
        self._sent = self._received = 0  # the numbers of commands and replies
        self._pending: deque[tuple[int, str]] = deque()  # the number and the token of each AUTH without a reply
        self._is_in_transaction = False

    @property
    def awaits_only_own_replies(self) -> bool:
        """Whether replies are outstanding, and all of them are to AUTH."""
        return 0 < len(self._pending) == self._sent - self._received

    def command(self) -> tuple[str, ...]:
        """Return the AUTH that must be sent now, or an empty tuple."""
        token = self._source.current()
        if token == self._offered or self._is_in_transaction or time.monotonic() < self._retry_at:
            return ()
        self._offered = token
        self._pending.append((self._sent, token))
        self._sent += 1
        return ("AUTH", self._user, token) if self._user else ("AUTH", token)

    def count(self, commands: list[list[bytes]]) -> None:
        """Record the other commands that are sent."""
        self._sent += len(commands)
        for command in commands:
            self._is_in_transaction = _TRANSACTION.get(command[0].upper(), self._is_in_transaction)

    def others(self, replies: list[Any]) -> list[Any]:
        """Take the next replies, and return those that are not to AUTH."""
        self._received += len(replies)
        while self._pending and self._pending[0][0] < self._received:
            # The position counts from the end, which removing an earlier reply does not change.
            self.conclude(replies.pop(self._pending[0][0] - self._received))
        return replies

    def conclude(self, reply: Any) -> None:
        """Take the reply to the oldest AUTH. After a refusal, the connection keeps its login, and tries again."""
        _, token = self._pending.popleft()
        if not isinstance(reply, ReplyError):
            self.token, self._retry_at = token, 0.0
            return
        if not self._retry_at:
            log.warning("the new token from %s was refused: %s", self._source.name, reply)
        self._offered, self._retry_at = "", time.monotonic() + RETRY_SECONDS
