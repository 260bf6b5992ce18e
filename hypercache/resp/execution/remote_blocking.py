"""Keys that clients wait for here and that other nodes have: these are asked to say when there is something in them.

They are asked of many keys at once, answer at once, and tell later, once, of each that had nothing. Answers that are held back
until there is something would be too many for a link: with a thousand of them nothing else got through.

A node that has reported a list or a sorted set defers other clients' pops until it is asked again, or the key is released. Any
member can pop from a raft store, so all of them are asked.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import BLOCKED_SLICE_COUNT, BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.placement import in_their_places
from hypercache.resp.replies import ONE, ZERO, array
from hypercache.resp.reply_scanner import elements
from hypercache.resp.session import Session
from hypercache.resp.table import command
from hypercache.values import type_of

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike

AWAIT: Final = "hypercache.await"
NOTHING: Final = "none"
"""The type of what is not there, as TYPE has it."""

LASTING: Final = "stream"
"""The type of values that are read and stay: more may come."""

_MORE: Final = b":2\r\n"
"""There is something, and of more this node will be told."""

LOOKOUT_SECONDS: Final = 2 * BLOCKED_SLICE_SECONDS
"""For so long a node remembers that it was asked; it is asked again before."""


def kind_of(store: StoreLike, key: bytes) -> str:
    """Return the type of a value, `NOTHING` where there is none."""
    value = store.peek(key)
    return NOTHING if value is None else type_of(value).name


class Lookouts:
    """What this node has asked others. ``heard`` is called with a store, a key of it, and the type of what is there now."""

    def __init__(self, server: ServerContext, clock: Any, heard: Callable[[StoreLike, bytes, str], None]) -> None:
        self._server = server
        self._clock = clock
        self._heard = heard
        # By the store's name, the key, and the type that is waited for.
        self._asked: dict[tuple[str, bytes, str], StoreLike] = {}
        # The keys that were reported since, and that their primary keeps for this node's clients.
        self._reserved: set[tuple[str, bytes, str]] = set()
        self._untold: dict[tuple[StoreLike, str], list[bytes]] = {}
        self._turn: Any = None
        server.channels.came = self._came

    def ask(self, store: StoreLike, key: bytes, kind: str, *, again: bool = False) -> None:
        """Have it said when a key has a value of a type; ``again`` where that was asked, and may be forgotten."""
        name = store.name, key, kind
        if name in self._asked and not again:
            return
        self._asked[name] = store
        self._reserved.discard(name)
        self._send_soon(store, key, kind)

    def _send_soon(self, store: StoreLike, key: bytes, kind: str) -> None:
        self._untold.setdefault((store, kind), []).append(key)
        if self._turn is None:
            self._turn = self._clock.callLater(0, self._ask_all)

    def forget(self, store: StoreLike, key: bytes, kind: str) -> bool:
        """Hear no more of a key; return whether that was asked."""
        name = store.name, key, kind
        if name in self._reserved:
            self._reserved.remove(name)
            self._send_soon(store, key, NOTHING)
        return self._asked.pop(name, None) is not None

    def _ask_all(self) -> None:
        self._turn = None
        untold, self._untold = self._untold, {}
        for (store, kind), keys in untold.items():
            asking = Session(0, self._server.keyspace, self._server, store.now_ms)
            asking.trust()
            asking.store = store
            for at in range(0, len(keys), BLOCKED_SLICE_COUNT):
                some = keys[at : at + BLOCKED_SLICE_COUNT]
                request, answered = [AWAIT.encode(), kind.encode(), *some], partial(self._answered, store, kind, some)
                if store.log is None or self._server.router is None:
                    submit(asking, request, answered)
                else:
                    self._server.router.ask_others(asking, await_, request, partial(_for_each, answered))

    def _answered(self, store: StoreLike, kind: str, keys: list[bytes], reply: bytes) -> None:
        if kind == NOTHING:
            return
        if reply.startswith(b"*"):
            for key, answer in zip(keys, elements(reply), strict=True):
                if answer == ONE:
                    self._came(store.name, key, kind, kind)
                elif answer == _MORE:
                    self._heard(store, key, kind)
        else:
            # Whoever looks again asks again.
            for key in keys:
                self.forget(store, key, kind)

    def _came(self, name: str, key: bytes, kind: str, found: str) -> None:
        store = self._asked.pop((name, key, kind), None)
        if store is not None:
            if kind != LASTING:
                self._reserved.add((name, key, kind))
            self._heard(store, key, found)
        elif (
            kind != LASTING and (name, key, kind) not in self._reserved and (store := self._server.keyspace.named(name)) is not None
        ):
            # The clients that waited have gone.
            self._send_soon(store, key, NOTHING)


def _for_each(handle: Callable[[bytes], None], replies: list[bytes]) -> None:
    for reply in replies:
        handle(reply)


@command(
    AWAIT,
    -3,
    "readonly",
    "Returns which keys have values of a type; another node is told of the others once they have.",
    keys=(2, -1, 1),
    group="server",
    joiner=in_their_places,
    between_nodes=True,
)
def await_(session: Session, args: list[bytes]) -> bytes:
    """Answer 1 for each key that has one, 2 where others will be told of more, else 0: ``type key [key …]``.

    The type ``none`` releases the keys: the sender's clients wait for them no more.
    """
    kind, store = args[1].decode(errors="replace"), session.store
    waiting = None if session.asker is None else session.server.waiting
    replies = []
    for key in args[2:]:
        is_there = kind_of(store, key) == kind
        if waiting is not None and kind == NOTHING:
            waiting.release(session.asker, store, key)
        elif waiting is not None:
            waiting.watch(session.asker, store, key, kind, notified=is_there and kind != LASTING)
        replies.append(ZERO if not is_there else _MORE if waiting is not None and kind == LASTING else ONE)
    return array(replies)
