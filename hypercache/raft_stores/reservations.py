"""Reservations of keys, which let a script on a Raft store commit although other clients keep writing its keys.

A script runs optimistically (`hypercache.resp.lua.optimistic_run`), so it would lose every conflict with a steady stream of plain
writes. After conflicts, its node announces the script's keys in the log. Every member then delays its own proposals that write
those keys, until the reservation is released or is no longer renewed. Reservations of the same keys take turns in log order.

Reservations only affect when members propose. They are not part of the state, and the script's batch is still conditional. They are
commands for store 0, which does not exist, so that all releases apply them identically.

A script reserves its keys after 3 conflicts, or after one if the attempt took 10 ms. The command is ``hypercache.reserve token
store key …``, and ``hypercache.release token`` ends the reservation. Without keys, it covers the store.
"""

import secrets
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec

from hypercache.raft_stores._limits import (
    RAFT_RESERVATION_KEYS_MAX_BYTES,
    RAFT_RESERVATION_MAX_SECONDS,
    RAFT_RESERVATION_RENEW_SECONDS,
    RAFT_RESERVATION_TTL_SECONDS,
)

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    Done = Callable[[Sequence[bytes] | str], None]
    Write = Callable[[int, int, list[list[bytes]], Done], None]
    """Proposes commands without regard to reservations. Takes the store's number, the RESP version, the commands and a callback."""

_RESERVE: Final = b"hypercache.reserve"
"""``token store key …`` makes or renews a reservation. Without keys, it covers the whole store."""

_RELEASE: Final = b"hypercache.release"
"""``token`` ends a reservation."""


class _Reserved(msgspec.Struct):
    """A reservation that this member has seen in the log."""

    store: bytes
    keys: frozenset[bytes]  # empty for all keys
    expiry: Any


class Reservations:
    """The reservations of all members, and the local work that waits for them."""

    def __init__(self, clock: IReactorTime) -> None:
        self.active: dict[bytes, _Reserved] = {}  # by token, in log order
        self._clock = clock
        self._waiting: list[tuple[set[bytes], Callable[[], None]]] = []

    def applied(self, request: list[bytes]) -> None:
        """Follow a command for store 0."""
        if len(request) >= 3 and request[0] == _RESERVE:
            token = request[1]
            if token in self.active:
                self.active[token].expiry.cancel()
            expiry = self._clock.callLater(RAFT_RESERVATION_TTL_SECONDS, self._end, token)
            self.active[token] = _Reserved(request[2], frozenset(request[3:]), expiry)
        elif len(request) == 2 and request[0] == _RELEASE and request[1] in self.active:
            self.active[request[1]].expiry.cancel()
            self._end(request[1])

    def wait(self, store: int, keys: Collection[bytes | None], then: Callable[[], None], *, before: bytes = b"") -> None:
        """Call ``then``, possibly at once, when the current reservations of some keys have ended. Later ones do not delay it.

        The key None stands for all keys. With ``before``, only the reservations that precede that token count.
        """
        number, awaited = b"%d" % store, set()
        for token, each in self.active.items():
            if token == before:
                break
            if each.store == number and keys and (not each.keys or None in keys or not each.keys.isdisjoint(keys)):
                awaited.add(token)
        if awaited:
            self._waiting.append((awaited, then))
        else:
            then()

    def _end(self, token: bytes) -> None:
        del self.active[token]
        for awaited, then in self._waiting:
            awaited.discard(token)
            if not awaited:
                # Deferred, because an entry may be being applied.
                self._clock.callLater(0, then)
        self._waiting = [each for each in self._waiting if each[0]]


class Reservation:
    """The reservation of a local script (`hypercache.resp.contracts.Reservation`)."""

    def __init__(self, reservations: Reservations, store: int, write: Write, clock: IReactorTime) -> None:
        self._reservations = reservations
        self._store = store
        self._write = write
        self._clock = clock
        self._token = secrets.token_bytes(8)
        self._keys: set[bytes] = set()
        self._until = clock.seconds() + RAFT_RESERVATION_MAX_SECONDS
        self._renewal: Any = clock.callLater(RAFT_RESERVATION_RENEW_SECONDS, self._renew)  # None once it is released

    def extend(self, keys: Iterable[bytes], then: Callable[[], None]) -> None:
        """Add keys, and call ``then`` when it is this reservation's turn, or if it cannot be made."""
        self._keys.update(keys)

        def wait_for_turn() -> None:
            # The second entry follows the writes that other members proposed before they saw the first.
            self._reservations.wait(self._store, self._announced() or [None], partial(self._announce, then), before=self._token)

        self._announce(wait_for_turn)

    def write(self, resp: int, requests: list[list[bytes]], done: Done) -> None:
        """Propose the script's writes, which wait for no reservation."""
        self._write(self._store, resp, requests, done)

    def release(self) -> None:
        """End the reservation."""
        if self._renewal is not None:
            if self._renewal.active():
                self._renewal.cancel()
            self._renewal = None
            self._write(0, 2, [[_RELEASE, self._token]], lambda _: None)

    def _announced(self) -> list[bytes]:
        """Return the keys for the log; none, which means all, if they are too large."""
        return list(self._keys) if sum(map(len, self._keys)) <= RAFT_RESERVATION_KEYS_MAX_BYTES else []

    def _announce(self, then: Callable[[], None]) -> None:
        if self._renewal is None:
            then()
        else:
            self._write(0, 2, [[_RESERVE, self._token, b"%d" % self._store, *self._announced()]], lambda _: then())

    def _renew(self) -> None:
        if self._clock.seconds() >= self._until:
            self.release()
        else:
            self._renewal = self._clock.callLater(RAFT_RESERVATION_RENEW_SECONDS, self._renew)
            self._announce(lambda: None)
