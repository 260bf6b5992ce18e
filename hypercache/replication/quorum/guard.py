"""Delays a quorum store's replies until a majority of replicas has the writes.

The primary's lease must still be valid after the commands have run. Otherwise reads are routed again. Writes, which may have been
slow, also wait for a new lease, and their outcome is unknown if the node's slots have changed by then.
"""

from functools import partial
from itertools import chain
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from hypercache.limits import MIB, request_size
from hypercache.net.streams.fragments import transfer_seconds
from hypercache.resp.execution.failover import NO_LEASE
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import error

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.replication.quorum.contracts import QuorumNode
    from hypercache.replication.quorum.primary import QuorumPrimary
    from hypercache.resp import ServerContext
    from hypercache.resp.table import Command

    Call = Callable[[Command, list[bytes]], bytes]

_MAYBE: Final = "UNKNOWN this node's lease has ended meanwhile; the write may or may not have happened"
_HAS_KEYS: Final = attrgetter("has_keys")
_ONLY_KEY: Final = attrgetter("only_key")
_TOO_LARGE: Final = "ERR a value of a store of level quorum has at most {max_bytes} bytes: it travels in one message"


class QuorumGuard:
    """Holds the replies of one store (`hypercache.resp.contracts.Guard`).

    Args:
        timeout: how long a reply may wait, in seconds. One second is added per MiB of the commands or their values.
    """

    def __init__(self, node: QuorumNode, primary: QuorumPrimary, timeout: float) -> None:
        self._node = node
        self._primary = primary
        self._timeout = timeout

    def hold(self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]) -> bool:
        """Hold the replies of commands that have just run. ``done`` is called when they may be sent."""
        node, primary = self._node, self._primary
        if primary.store.dirty:
            node.drain()
        leased = node.holds_lease()
        if leased and not primary.pending.count:
            return False
        wrote = any("write" in entry.flags for entry in entries)
        if not leased:
            if all(map(_names_no_key, entries, requests, strict=False)):
                # These commands belong to no slot, so the router did not make them wait for a lease.
                return False
            if not wrote:
                node.call_later(done, NO_LEASE)
                return True
            renewed = self._after_renewal(done)
            if not self._hold_for_majority(entries, requests, renewed, wrote=True):
                node.call_later(renewed, None)
            return True
        return self._hold_for_majority(entries, requests, done, wrote=wrote)

    def _after_renewal(self, done: Callable[[str | None], None]) -> Callable[[str | None], None]:
        """Wrap ``done`` so that it waits for a lease. A node has one only once it has applied all view changes."""
        node, primary = self._node, self._primary
        owned, takeovers = primary.owned.copy(), primary.takeovers

        def on_lease(is_leased: bool) -> None:
            done(None if is_leased and (primary.owned, primary.takeovers) == (owned, takeovers) else _MAYBE)

        return lambda failure: node.when_leased(on_lease, node.seconds() + self._timeout) if failure is None else done(failure)

    def _hold_for_majority(
        self, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None], *, wrote: bool
    ) -> bool:
        node, primary = self._node, self._primary
        if not all(map(_HAS_KEYS, entries)):
            # A data command without keys can reveal any key.
            return primary.hold(None, done, node.seconds() + self._timeout, wrote=wrote)
        # A large value takes longer to reach the replicas.
        size = sum(map(len, chain.from_iterable(requests)))
        indexes = list(map(_ONLY_KEY, entries))
        if all(indexes):
            keys = [request[i] for request, i in zip(requests, indexes, strict=True)]
        else:
            keys = [request[i] for entry, request in zip(entries, requests, strict=True) for i in key_positions(entry, request)]
            # A short command with several keys, such as COPY, can write a large value.
            size = max(size, sum(map(primary.store.table.size_of, set(keys))) if wrote else 0)
        deadline = node.seconds() + self._timeout + transfer_seconds(size)
        if size < MIB:
            return primary.hold(keys, done, deadline, wrote=wrote)
        is_held = primary.hold(keys, partial(self._release_large, done), deadline, wrote=wrote)
        primary.large_writes += is_held
        return is_held

    def _release_large(self, done: Callable[[str | None], None], failure: str | None) -> None:
        self._primary.large_writes -= 1
        done(failure)


def _names_no_key(entry: Command, request: list[bytes]) -> bool:
    """Return True if a command is too malformed to contain its keys. It only gets an error and touches no data."""
    return entry.has_keys and not entry.runs_script and not key_positions(entry, request)


def bounded(server: ServerContext, call: Call, max_bytes: int) -> Call:
    """Wrap ``call`` so that it refuses commands that would create a value too large for one message.

    ``max_bytes`` is the maximum value size in bytes.
    """

    def within(entry: Command, request: list[bytes]) -> bytes:
        if request_size(request) > max_bytes:
            return error(_TOO_LARGE.format(max_bytes=max_bytes))
        previous_max, server.value_max_bytes = server.value_max_bytes, min(server.value_max_bytes, max_bytes)
        try:
            return call(entry, request)
        finally:
            server.value_max_bytes = previous_max

    return within
