"""Grants fill leases (`hypercache.store.fill_leases`) to the clients of a node: tokens, timeouts, limits and counters."""

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.levels import RAFT, level_of
from hypercache.resp.execution._limits import FILL_LEASE_KEYS_MAX_BYTES, FILL_LEASES_MAX_COUNT

if TYPE_CHECKING:
    import random
    from collections.abc import Iterable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session

_TOO_MANY: Final = "TRYAGAIN too many fill leases are outstanding on this node"
_TOKEN_BITS: Final = 128


class FillLeaseIssuer:
    """The fill leases that clients hold in all stores of a node.

    Tokens are random, so none is valid again after a restart or on another node.
    """

    def __init__(self, clock: IReactorTime, rng: random.Random) -> None:
        self._clock = clock
        self._rng = rng
        self._active = self._key_bytes = 0
        # Counters.
        self.granted = self.filled = self.rejected = self.released = self.timed_out = self.refused = self.stale_hits = 0

    def acquire(self, store: StoreLike, key: bytes, seconds: float, *, required: bool) -> bytes | None:
        """Lease a key and return the token, or return None if it is leased already.

        At the node's limit, raises CommandError if the lease is ``required``, and returns None otherwise.
        """
        if store.leases.get(key) is not None:
            return None
        if self._active >= FILL_LEASES_MAX_COUNT or self._key_bytes >= FILL_LEASE_KEYS_MAX_BYTES:
            self.refused += 1
            if required:
                raise CommandError(_TOO_MANY)
            return None
        timer = self._clock.callLater(seconds, self._on_timeout, store, key)

        def on_end() -> None:
            self._active -= 1
            self._key_bytes -= len(key)
            if timer.active():
                timer.cancel()
            if store.awaited is not None:
                store.awaited.changed(store, key)

        token = b"%032x" % self._rng.getrandbits(_TOKEN_BITS)
        store.leases.grant(key, token, on_end)
        self._active += 1
        self._key_bytes += len(key)
        self.granted += 1
        return token

    def may_fill(self, store: StoreLike, key: bytes, token: bytes, tags: Iterable[bytes]) -> bool:
        """Return whether a token's holder may store a value with these tags. A lease that is too old for them ends."""
        if store.leases.is_held(key, token):
            if not store.leases.predates(key, tags):
                self.filled += 1
                return True
            store.leases.discard(key)
        self.rejected += 1
        return False

    def release(self, store: StoreLike, key: bytes, token: bytes) -> bool:
        """End a lease without a fill. Return False if it had ended."""
        if not store.leases.is_held(key, token):
            return False
        store.leases.discard(key)
        self.released += 1
        return True

    def stats(self) -> dict[str, int]:
        """Return the counters for INFO and metrics."""
        return {
            "fill_leases_active": self._active,
            "fill_leases_granted": self.granted,
            "fill_leases_filled": self.filled,
            "fill_leases_rejected": self.rejected,
            "fill_leases_released": self.released,
            "fill_leases_timed_out": self.timed_out,
            "fill_leases_refused": self.refused,
            "fill_leases_stale_hits": self.stale_hits,
        }

    def _on_timeout(self, store: StoreLike, key: bytes) -> None:
        self.timed_out += 1
        store.leases.discard(key)


def issuer_for(session: Session) -> FillLeaseIssuer:
    """Return the node's issuer. Raises CommandError unless the selected store supports fill leases."""
    issuer = session.server.local.fill_leases
    if issuer is None or level_of(session.store) == RAFT:
        raise CommandError("ERR fill leases require a store of level quorum or async")
    return issuer
