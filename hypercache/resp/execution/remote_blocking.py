"""Blocking on remote keys: requests notifications from the nodes that own the keys.

One request covers many keys. The owner responds immediately, and later sends one notification for each key that was empty. Long
polling would not work: 1,000 outstanding requests blocked all other traffic on a link.

A notification about data gives the subscriber a *turn*: the owner defers the commands that would remove the data, until the request
is renewed or the key is released. A turn that lasts `BLOCKED_PRIORITY_SECONDS` ends the subscription, so a silent node delays a key
only once. Any member can pop from a Raft store, so all members get the request.

Plug-in commands wait for `ANY_CHANGE`. The key's value does not show whether they would get anything, so the owner remembers for
each node whether the key has changed since it was last notified.
"""

from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, Final

from hypercache.levels import RAFT, level_of
from hypercache.listeners import Listeners
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution._limits import BLOCKED_SLICE_COUNT, BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.placement import in_their_places
from hypercache.resp.replies import ONE, ZERO, array
from hypercache.resp.reply_scanner import elements
from hypercache.resp.session import Session, internal_session
from hypercache.resp.table import ANY_CHANGE, command
from hypercache.values import type_name_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike

AWAIT: Final = "hypercache.await"
_ENQUEUE: Final = "hypercache.enqueue"
NOTHING: Final = "none"
"""The type name of a missing key, as in TYPE."""

NON_CONSUMING_TYPE: Final = "stream"
"""The type whose reads do not consume data."""

FILL: Final = "fill"
"""What HYPERCACHE.FETCH waits for in place of a type: that its key is no longer `LEASED`."""

LEASED: Final = "leased"
"""Takes the place of the type name for a missing key that has a fill lease."""

_MORE: Final = b":2\r\n"
"""The key has data, and the subscription stays active for more."""

_SAME_STREAM: Final = "same-stream"
"""Takes the place of the type to renew a subscription to a stream. A new one would make the sender retry its readers."""

_QUEUED: Final = b":3\r\n"
"""The node will be notified of the next change."""

SUBSCRIPTION_SECONDS: Final = 2 * BLOCKED_SLICE_SECONDS
"""Lifetime of a subscription on the owning node. It is renewed earlier."""


def kind_of(store: StoreLike, key: bytes) -> str:
    """Return a key's type name, `NOTHING` or `LEASED`."""
    value = store.peek(key)
    if value is None:
        return NOTHING if store.leases.get(key) is None else LEASED
    return type_name_of(value)


def satisfies(found: str, awaited: str) -> bool:
    """Return whether a key whose `kind_of` is ``found`` is ready for the waiters of a kind."""
    return found != LEASED if awaited == FILL else awaited in (found, ANY_CHANGE)


class RemoteSubscriptions:
    """This node's subscriptions to remote keys.

    ``on_ready`` is called with the store, the key and its current type. ``waited`` gets the store, the key and the awaited type,
    and returns for how many seconds the first client has been blocked.

    Attributes:
        renewing: the keys whose turn has ended, until their primary has replied to the next request. They may have more data.
        renewed: called with each key that leaves `renewing`.
    """

    def __init__(
        self,
        server: ServerContext,
        clock: IReactorTime,
        on_ready: Callable[[StoreLike, bytes, str], None],
        waited: Callable[[StoreLike, bytes, str], float],
    ) -> None:
        self.renewing: set[tuple[StoreLike, bytes]] = set()
        self.renewed: Listeners[[tuple[StoreLike, bytes]]] = Listeners()
        self._waited = waited
        self._server = server
        self._clock = clock
        self._on_ready = on_ready
        # Active subscriptions by store name, key and awaited type.
        self._subscribed: dict[tuple[str, bytes, str], StoreLike] = {}
        # Keys that were reported as ready, and that their primary reserves for this node's clients.
        self._reserved: set[tuple[str, bytes, str]] = set()
        # Subscriptions that were made before slots last moved.
        self._outdated: set[tuple[str, bytes, str]] = set()
        # Their first renewals. One that waits for the next primary states too low an age, so it is sent again after its reply.
        self._repeated: set[tuple[str, bytes, str]] = set()
        self._unsent: dict[tuple[StoreLike, str], list[bytes]] = {}
        self._flush_call: Any = None
        server.channels.key_ready.subscribe(self._on_notified)

    def subscribe(self, store: StoreLike, key: bytes, kind: str, *, again: bool = False) -> None:
        """Request a notification when a key has a value of a type. ``again`` renews an existing subscription."""
        name = store.name, key, kind
        is_renewal = name in self._subscribed
        if is_renewal and not again:
            return
        is_same_stream = is_renewal and kind == NON_CONSUMING_TYPE and name not in self._outdated
        if name in self._outdated and is_renewal and self.is_ordered(store, kind):
            self._repeated.add(name)
        self._outdated.discard(name)
        self._subscribed[name] = store
        if name in self._reserved and self.is_ordered(store, kind):
            self.renewing.add((store, key))
        self._reserved.discard(name)
        self._send_soon(store, key, _SAME_STREAM if is_same_stream else kind)

    def reposition(self, store: StoreLike, key: bytes, kind: str) -> None:
        """Move a subscription back to the position of the next client, because the first one has left without a turn."""
        if (store.name, key, kind) in self._subscribed and self.is_ordered(store, kind):
            self.subscribe(store, key, kind, again=True)

    def moved(self) -> None:
        """Make the next renewals new subscriptions: the keys may have changed at another primary."""
        self._outdated = set(self._subscribed)
        self._repeated &= self._outdated

    def is_ordered(self, store: StoreLike, kind: str) -> bool:
        """Return whether the primary serves the clients of all nodes in the order in which they blocked, and not node by node."""
        return kind not in (NOTHING, _SAME_STREAM, NON_CONSUMING_TYPE, FILL) and level_of(store) != RAFT

    def _request(self, store: StoreLike, kind: str, keys: list[bytes]) -> list[bytes]:
        if not (kind == ANY_CHANGE or self.is_ordered(store, kind)):
            return [AWAIT.encode(), kind.encode(), *keys]
        pairs = [(key, b"%d" % (self._waited(store, key, kind) * 1e6)) for key in keys]
        return [_ENQUEUE.encode(), kind.encode(), *chain.from_iterable(pairs)]

    def _send_soon(self, store: StoreLike, key: bytes, kind: str) -> None:
        self._unsent.setdefault((store, kind), []).append(key)
        if self._flush_call is None:
            self._flush_call = self._clock.callLater(0, self._flush)

    def forget(self, store: StoreLike, key: bytes, kind: str) -> bool:
        """Cancel a subscription and return whether it existed."""
        name = store.name, key, kind
        if name in self._reserved:
            self._reserved.remove(name)
            self._send_soon(store, key, NOTHING)
        return self._subscribed.pop(name, None) is not None

    def _flush(self) -> None:
        self._flush_call = None
        unsent, self._unsent = self._unsent, {}
        for (store, kind), keys in unsent.items():
            internal = internal_session(self._server, store, store.now_ms)
            for i in range(0, len(keys), BLOCKED_SLICE_COUNT):
                batch = keys[i : i + BLOCKED_SLICE_COUNT]
                request, on_reply = self._request(store, kind, batch), partial(self._on_reply, store, kind, batch)
                if store.log is None or self._server.router is None:
                    submit(internal, request, on_reply)
                else:
                    self._server.router.run_on_others(internal, await_, request, partial(_for_each, on_reply))

    def _on_reply(self, store: StoreLike, kind: str, keys: list[bytes], reply: bytes) -> None:
        if kind == NOTHING:
            return
        for store_key in [(store, key) for key in keys if (store, key) in self.renewing]:
            self.renewing.discard(store_key)
            self.renewed(store_key)
        if kind == _SAME_STREAM:
            statuses = elements(reply) if reply.startswith(b"*") else [ZERO] * len(keys)
            for key, status in zip(keys, statuses, strict=True):
                if status != _QUEUED and (store.name, key, NON_CONSUMING_TYPE) in self._subscribed:
                    self._send_soon(store, key, NON_CONSUMING_TYPE)
        elif reply.startswith(b"*"):
            for key, status in zip(keys, elements(reply), strict=True):
                if status == ONE:
                    self._on_notified(store.name, key, kind, kind)
                elif status == _MORE or (status == ZERO and kind == ANY_CHANGE):
                    self._on_ready(store, key, kind)
                if (name := (store.name, key, kind)) in self._repeated:
                    self._repeated.remove(name)
                    if name in self._subscribed:
                        self._send_soon(store, key, kind)
        else:
            # The next sweep subscribes again.
            for key in keys:
                self.forget(store, key, kind)

    def _on_notified(self, name: str, key: bytes, kind: str, found: str) -> None:
        store = self._subscribed.pop((name, key, kind), None)
        if store is not None:
            if kind != FILL:
                self._reserved.add((name, key, kind))
            self._on_ready(store, key, found)
        elif kind != FILL and (store := self._server.keyspace.named(name)) is not None:
            if (name, key, kind) not in self._reserved:
                # The blocked clients are gone, so release the key.
                self._send_soon(store, key, NOTHING)
            elif kind == ANY_CHANGE:
                # A renewal has crossed the previous notification. The primary will not report this change again.
                self._on_ready(store, key, found)


def _for_each(handle: Callable[[bytes], None], replies: list[bytes]) -> None:
    for reply in replies:
        handle(reply)


@command(
    AWAIT,
    -3,
    "readonly",
    "Returns which keys have values of a type, and subscribes the sending node to the others.",
    keys=(2, -1, 1),
    group="server",
    joiner=in_their_places,
    between_nodes=True,
)
def await_(session: Session, args: list[bytes]) -> bytes:
    """Subscribe to keys: ``type key [key …]``.

    The reply per key is 1 if it has a value of the type, 2 if it has one and the subscription stays active, and otherwise 0. The
    type ``none`` releases the keys, because the sender's clients no longer wait for them. For `_SAME_STREAM`, the reply is 3 if
    the subscription was still active, and otherwise 0.
    """
    kind, store = args[1].decode(errors="replace"), session.store
    waiting = None if session.origin_link is None else session.server.waiting
    if kind == _SAME_STREAM:
        return array(
            [_QUEUED if waiting is not None and waiting.renew(session.origin_link, store, key) else ZERO for key in args[2:]]
        )
    replies = []
    for key in args[2:]:
        has_data = satisfies(kind_of(store, key), kind)
        if waiting is not None and kind == NOTHING:
            waiting.release(session.origin_link, store, key)
        elif waiting is not None and not (has_data and kind == FILL):
            waiting.watch(session.origin_link, store, key, kind, notified=has_data and kind != NON_CONSUMING_TYPE)
        replies.append(ZERO if not has_data else _MORE if waiting is not None and kind == NON_CONSUMING_TYPE else ONE)
    return array(replies)


@command(
    _ENQUEUE,
    -4,
    "readonly",
    "Subscribes the sending node to keys, at the position in their wait queues that its clients are due.",
    keys=(2, -1, 2),
    group="server",
    joiner=in_their_places,
    between_nodes=True,
)
def enqueue(session: Session, args: list[bytes]) -> bytes:
    """Subscribe to keys: ``type key microseconds [key microseconds …]``, with the time that each key's first client has waited.

    The reply per key is 0, or 3 for `ANY_CHANGE`. The node is notified when its turn comes, which may be at once.
    """
    kind, store, waiting = args[1].decode(errors="replace"), session.store, session.server.waiting
    pairs = [(key, parse_int(waited)) for key, waited in zip(args[2::2], args[3::2], strict=False)]
    if waiting is None or session.origin_link is None:
        # The keys have moved to the sender itself.
        return array([ONE if kind_of(store, key) == kind else ZERO for key, _ in pairs])
    for key, waited in pairs:
        waiting.watch(session.origin_link, store, key, kind, waited=max(waited, 0) / 1e6)
        if kind_of(store, key) == kind:
            waiting.changed(store, key)
    return array([_QUEUED if kind == ANY_CHANGE else ZERO] * len(pairs))
