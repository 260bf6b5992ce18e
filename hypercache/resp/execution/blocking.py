"""Clients that wait for a key: the blocking commands.

Such a command answers nil where there is nothing yet. Its client's door tries it again when one of its keys has a value of its
kind. Those who wait for a key are tried in the order in which they came; the first that gets nothing ends that. So nothing is taken
for a client that is gone, whichever node has the key. Where another node serves a key, the door asks that one to say when there is
something, once for all clients that wait for it (`hypercache.resp.execution.remote_blocking`).

Serving a blocked client can take a round trip to another node or to the Raft log. Meanwhile, commands that would remove the data
are deferred (`Waiting.run_after_waiters`), so that a push followed by a pop does not overtake the client.
"""

from __future__ import annotations

from collections import OrderedDict
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import BLOCKED_PAUSE_SECONDS, BLOCKED_PRIORITY_SECONDS, BLOCKED_SLICE_COUNT, BLOCKED_SLICE_SECONDS
from hypercache.resp.execution.internal_request import submit
from hypercache.resp.execution.remote_blocking import LASTING, LOOKOUT_SECONDS, NOTHING, Lookouts, kind_of
from hypercache.resp.placement import key_places
from hypercache.resp.replies import NIL2, NIL3, ONE, ZERO, error, null_array
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

    from hypercache.resp.context import ServerContext
    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Place = tuple[StoreLike, bytes]

_NOTHING: Final = frozenset((NIL2, NIL3, null_array(2)))
_LEAST_SECONDS: Final = 0.05
"""Nobody waits for less, as in Redis, whose clock for this is coarse: programs look whether a client waits."""

_GRACE_SECONDS: Final = 0.05
"""So long has another node's client the first try at the stream that its node was told of."""


class Waiter:
    """Somebody who waits."""

    __slots__ = ("_done", "gone", "kind", "places", "timer", "trying", "waiting")

    def __init__(self, waiting: Waiting, places: list[Place], kind: str, gone: bytes, done: Callable[[bytes], None]) -> None:
        self.waiting = waiting
        self.places = places
        self.kind = kind
        self.gone = gone  # the reply where a key is deleted, or gets a value of another type; empty where it waits on
        self.timer: Any = None  # ends it; None for ever
        self.trying = False  # whether it is being served
        self._done: Callable[[bytes], None] | None = done

    @property
    def over(self) -> bool:
        """Whether it has its reply, or needs none any more."""
        return self._done is None

    def end(self, reply: bytes) -> None:
        """Answer, and wait no more."""
        done = self._done
        self.cancel()
        if done is not None:
            done(reply)

    def cancel(self) -> None:
        """Wait no more."""
        self._done = None
        if self.timer is not None and self.timer.active():
            self.timer.cancel()
        self.waiting.forget(self)


class BlockedClient(Waiter):
    """A client that waits."""

    __slots__ = ("_last", "entry", "missed", "otherwise", "request", "session", "shared")

    def __init__(
        self,
        waiting: Waiting,
        session: Session,
        entry: Command,
        request: list[bytes],
        otherwise: bytes,
        done: Callable[[bytes], None],
    ) -> None:
        blocks = entry.blocks
        assert blocks is not None, "nobody else waits"
        places = [(session.store, key) for key in dict.fromkeys(request[at] for at in key_places(entry, request))]
        super().__init__(waiting, places, blocks.kind, error(blocks.gone) if blocks.gone else b"", done)
        self.session = session
        self.entry = entry
        self.request = request
        self.otherwise = otherwise  # the reply when its time is over
        self.missed: dict[Place, str] = {}  # the keys that something has come to meanwhile, as `Waiting.changed` was told
        self.shared = blocks.shared  # whether what it gets is there for others, too
        # The reply if what is being tried brings nothing, where that is decided.
        self._last = b""

    def end(self, reply: bytes) -> None:
        """Answer, and wait no more. While its command is being tried that comes later: what it takes would be lost."""
        if self.trying:
            self._last = reply
        else:
            super().end(reply)

    def tried(self, reply: bytes) -> None:
        """Take the reply to its command."""
        self.trying = False
        if reply not in _NOTHING:
            self.end(reply)
        elif self._last:
            self.end(self._last)

    def cancel(self) -> None:
        """Wait no more: it has its reply, or the client is gone."""
        if self.session.blocked is self:
            self.session.blocked = None
            self.waiting.blocked -= 1
        super().cancel()


class RemoteWaiter(Waiter):
    """The blocked clients of another node. It is `trying` from the notification until that node asks again or releases the key."""

    __slots__ = ("asker",)

    def __init__(self, waiting: Waiting, asker: object, place: Place, kind: str, done: Callable[[bytes], None]) -> None:
        super().__init__(waiting, [place], kind, ONE if kind == LASTING else b"", done)
        self.asker = asker  # the link to that node


class Waiting:
    """All who wait at this node."""

    def __init__(self, server: ServerContext, clock: Any) -> None:
        self.blocked = 0
        self._server = server
        self._clock = clock
        # Who waits for each key, the first first.
        self._queues: dict[Place, dict[Waiter, None]] = {}
        # How many wait for each key who must hear that it is gone.
        self._minding: dict[Place, int] = {}
        # The keys that may have something, until somebody is tried; of those at other nodes, what these said that it is.
        self._ready: OrderedDict[Place, str] = OrderedDict()
        self._lookouts = Lookouts(server, clock, self.changed)
        # Other nodes that are to be told, by link, store's name, key and type.
        self._watched: dict[tuple[object, str, bytes, str], RemoteWaiter] = {}
        # The commands that are deferred until a key's waiters have been served, the first first, each with its timer.
        self._deferred: dict[Place, dict[Callable[[], None], Any]] = {}
        self._serving = False
        self._turn: Any = None
        self._sweep: Any = None
        # The keys that are still to be looked at again.
        self._unseen: Iterator[Place] = iter(())

    @property
    def timed(self) -> int:
        """How many clients do not wait for ever."""
        clients = {waiter for queue in self._queues.values() for waiter in queue if isinstance(waiter, BlockedClient)}
        return sum(client.timer is not None for client in clients)

    # Who waits

    def run(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Run a command that may wait. ``done`` is called with the reply, perhaps before this returns."""
        blocks = entry.blocks
        assert blocks is not None, "only such commands come here"
        question = blocks.settle(request) if blocks.settle is not None and blocks.seconds(request) is not None else None
        if question is not None:
            asked, settle = question

            def settled(reply: bytes) -> None:
                if reply.startswith(b"-"):
                    done(reply)
                else:
                    self._run(session, entry, settle(reply), done)

            submit(session, asked, settled)
        else:
            self._run(session, entry, request, done)

    def _run(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        blocks = entry.blocks
        assert blocks is not None, "only such commands come here"

        def answered(reply: bytes) -> None:
            seconds = blocks.seconds(request) if reply in _NOTHING and not session.closing else None
            if seconds is None:
                done(reply)
                return
            session.blocked = client = BlockedClient(self, session, entry, request, reply, done)
            if seconds:
                client.timer = self._clock.callLater(max(seconds, _LEAST_SECONDS), client.end, reply)
            self.blocked += 1
            self._add(client)
            for place in client.places:
                # It may have come between the first try and now.
                if self._is_here(place) and kind_of(*place) == client.kind:
                    self.changed(*place)

        submit(session, request, answered)

    def watch(self, asker: Any, store: StoreLike, key: bytes, kind: str, *, notified: bool = False) -> None:
        """Tell another node once of a key's new value of a type, for its waiting clients; of a stream also if the key goes.

        ``notified``: the value is there, and the caller tells the node.
        """
        name = asker, store.name, key, kind
        self.release(asker, store, key)
        watcher = self._watched.get(name)
        if watcher is None:

            def end(reply: bytes) -> None:
                del self._watched[name]
                if reply != ZERO:
                    self._server.channels.tell_node(asker, store.name, key, kind, kind_of(store, key))
                elif kind_of(store, key) != NOTHING:
                    self.changed(store, key)

            watcher = self._watched[name] = RemoteWaiter(self, asker, (store, key), kind, end)
            watcher.timer = self._clock.callLater(LOOKOUT_SECONDS, watcher.end, ZERO)
            self._add(watcher)
        watcher.trying = notified
        watcher.timer.reset(BLOCKED_PRIORITY_SECONDS if notified else LOOKOUT_SECONDS)

    def release(self, asker: Any, store: StoreLike, key: bytes) -> None:
        """End the turn of another node's clients at a key."""
        for watcher in self._being_served((store, key)):
            if isinstance(watcher, RemoteWaiter) and watcher.asker is asker:
                watcher.end(ZERO)

    def _add(self, waiter: Waiter) -> None:
        for place in waiter.places:
            self._queues.setdefault(place, {})[waiter] = None
            if waiter.gone:
                self._minding[place] = self._minding.get(place, 0) + 1
            place[0].awaited = self
            if isinstance(waiter, BlockedClient) and self._concerns_others(place, waiter.kind):
                self._lookouts.ask(*place, waiter.kind)
        if self._sweep is None:
            self._sweep = self._clock.callLater(BLOCKED_SLICE_SECONDS, self._look_again)

    def forget(self, waiter: Waiter) -> None:
        """Take somebody out."""
        for place in waiter.places:
            queue = self._queues.get(place)
            if queue is None or waiter not in queue:
                continue
            del queue[waiter]
            self._resume_soon(place)
            if not queue:
                del self._queues[place]
                self._lookouts.forget(*place, waiter.kind)
            if waiter.gone:
                self._minding[place] -= 1
                if not self._minding[place]:
                    del self._minding[place]

    # Commands that compete with waiters

    def competes(self, session: Session, entry: Command, request: list[bytes]) -> bool:
        """Return True if a command may remove data from a key that somebody waits for."""
        if not (entry.deletes and self._queues) or entry.answers_later:
            return False
        return any((session.store, request[at]) in self._queues for at in key_places(entry, request))

    def run_after_waiters(self, session: Session, entry: Command, request: list[bytes], done: Callable[[bytes], None]) -> None:
        """Run a command that `competes` once the waiters have been served, or after `BLOCKED_PRIORITY_SECONDS`."""
        blocks = entry.blocks is not None
        places = [(session.store, request[at]) for at in key_places(entry, request)]
        claimed = next((place for place in places if self._is_claimed(place, session.asker if blocks else None)), None)

        def start() -> None:
            if blocks and not session.forwarded:
                self.run(session, entry, request, done)
            else:
                submit(session, request, done)

        def resume() -> None:
            # A blocking command takes nothing for a client that has gone.
            if not (blocks and session.closing):
                start()

        if claimed is None:
            start()
        else:
            timer = self._clock.callLater(BLOCKED_PRIORITY_SECONDS, self._resume, claimed, resume)
            self._deferred.setdefault(claimed, {})[resume] = timer

    def _is_claimed(self, place: Place, asker: object = None) -> bool:
        """Return True if waiters are about to get a key's data, unless they are those of the node ``asker``."""
        if not self._is_here(place):
            return place in self._ready or any(waiter.trying for waiter in islice(self._queues.get(place, ()), 1))
        if kind_of(*place) == NOTHING:
            return False
        served = self._being_served(place)
        if any(isinstance(waiter, RemoteWaiter) and waiter.asker is asker for waiter in served):
            return False
        return bool(served) or place in self._ready

    def _being_served(self, place: Place) -> list[Waiter]:
        return [waiter for waiter in self._queues.get(place, ()) if waiter.trying]

    def _resume_soon(self, place: Place) -> None:
        if place in self._deferred:
            self._clock.callLater(0, self._resume_all, place)

    def _resume_all(self, place: Place) -> None:
        while place in self._deferred and not self._is_claimed(place):
            self._resume(place, next(iter(self._deferred[place])))

    def _resume(self, place: Place, resume: Callable[[], None]) -> None:
        timer = self._deferred[place].pop(resume)
        if not self._deferred[place]:
            del self._deferred[place]
        if timer.active():
            timer.cancel()
        resume()

    # What comes

    def awaits(self, store: StoreLike, key: bytes) -> bool:
        """Say whether somebody waits for a key."""
        return (store, key) in self._queues

    def changed(self, store: StoreLike, key: bytes, kind: str = "") -> None:
        """Hear that a key has a new value, or none; ``kind`` is its type, where another node has it."""
        if (store, key) not in self._queues:
            return
        self._ready[store, key] = kind
        if self._turn is None and not self._serving:
            self._turn = self._clock.callLater(0, self.serve)

    def look_at(self, *stores: StoreLike) -> None:
        """See to all keys of stores whose content is another one."""
        for store, key in list(self._queues):
            if store in stores:
                self.changed(store, key)

    def moved(self) -> None:
        """See to all keys: other nodes may have them now."""
        if self._sweep is not None:
            self._sweep.cancel()
            self._sweep = self._clock.callLater(0, self._look_again)

    @property
    def pending(self) -> bool:
        """Whether somebody may have something to get."""
        return bool(self._ready) and not self._serving

    def serve(self) -> None:
        """Try those who wait for keys that have something."""
        if self._turn is not None:
            if self._turn.active():
                self._turn.cancel()
            self._turn = None
        if self._serving:
            return
        if self._server.aside.away:
            self._server.aside.after(self.serve)
            return
        self._serving = True
        try:
            while self._ready:
                place, kind = self._ready.popitem(last=False)
                self._try_next(place, kind)
                self._resume_soon(place)
        finally:
            self._serving = False

    def _try_next(self, place: Place, kind: str) -> None:
        """Try the first who waits for a key, if it waits for what is there; the others have their turn when it got something."""
        here = self._is_here(place)
        kind = kind_of(*place) if here else kind
        if not kind:
            # It has become another node's since.
            self._ask(place)
            return
        if kind == NOTHING and place not in self._minding:
            # Whoever got the last of it has left nothing, and thousands may wait for more.
            self._ask(place)
            return
        # With a guard, a waiter's command has run though its reply is still held: the next waiter need not wait for that.
        runs_now = here and place[0].guard is not None and place[0].source is None
        for waiter in self._in_turn(place):
            if kind != waiter.kind:
                if waiter.gone:
                    waiter.end(waiter.gone)
            elif isinstance(waiter, RemoteWaiter):
                if here:
                    self._notify(waiter, place)
                    # Raft members do not take turns: each would wait for the other.
                    if place[0].log is None:
                        return
            elif isinstance(waiter, BlockedClient):
                if waiter.trying:
                    # What it leaves is for the next; it may be looking at another key, or have looked too early.
                    waiter.missed[place] = kind
                elif waiter.over or waiter.session.is_disconnected():
                    # Its connection is about to be closed, and what it took would be lost.
                    waiter.cancel()
                    continue
                else:
                    waiter.trying = True
                    submit(waiter.session, waiter.request, partial(self._tried, place, waiter))
                if not (waiter.shared or (runs_now and waiter.trying and kind_of(*place) == kind)):
                    return
        self._ask(place)

    def _notify(self, waiter: RemoteWaiter, place: Place) -> None:
        """Give another node's clients their turn. The next waiter's comes when that node has answered, or the time is over."""
        if waiter.kind == LASTING:
            # Readers leave a stream's entries for others.
            waiter.end(ONE)
            self._clock.callLater(_GRACE_SECONDS, self.changed, *place)
        elif not waiter.trying:
            waiter.trying = True
            waiter.timer.reset(BLOCKED_PRIORITY_SECONDS)
            self._server.channels.tell_node(waiter.asker, place[0].name, place[1], waiter.kind, waiter.kind)

    def _in_turn(self, place: Place) -> Iterator[Waiter]:
        """Yield who waits for a key, the first first: mostly it is the one, and nobody else need be looked up."""
        first = next(iter(self._queues.get(place, ())), None)
        if first is not None:
            yield first
            yield from [waiter for waiter in self._queues.get(place, ()) if waiter is not first]

    def _tried(self, place: Place, client: BlockedClient, reply: bytes) -> None:
        client.tried(reply)
        missed, client.missed = client.missed, {}
        if reply not in _NOTHING and not client.shared:
            missed[place] = client.kind
        else:
            self._ask(place)
        for each, kind in missed.items():
            self.changed(*each, kind)
        for each in client.places:
            self._resume_soon(each)

    # Where the keys are

    def _is_here(self, place: Place) -> bool:
        """Say whether this node sees what happens to a key."""
        store, key = place
        router = self._server.router
        if store.log is not None or router is None:
            return True
        owned = router.owned(store)
        return not router.relays and (owned is None or bool(owned[slot_of(key)]))

    def _concerns_others(self, place: Place, kind: str) -> bool:
        """Return True if other nodes must know of a client that waits here: the key's primary, or all members for a raft store."""
        if place[0].log is None:
            return not self._is_here(place)
        return kind != LASTING and self._server.router is not None

    def _kinds(self, place: Place) -> set[str]:
        return {waiter.kind for waiter in self._queues.get(place, ())}

    def _ask(self, place: Place, *, again: bool = False) -> None:
        """Have the primary of a key say when there is something. Other nodes ask for their clients themselves."""
        if place[0].log is None and self._is_here(place):
            return
        for kind in {waiter.kind for waiter in self._queues.get(place, ()) if isinstance(waiter, BlockedClient)}:
            if self._concerns_others(place, kind):
                self._lookouts.ask(*place, kind, again=again)

    def _look_again(self) -> None:
        """See to keys that have moved or gone unheard, and ask other nodes again, before they forget it."""
        self._unseen = iter(list(self._queues))
        self._look_at_some()

    def _look_at_some(self) -> None:
        some = list(islice(self._unseen, BLOCKED_SLICE_COUNT))
        for place in some:
            self._ask(place, again=True)
            if not self._is_here(place):
                continue
            if place[0].log is None and [kind for kind in self._kinds(place) if self._lookouts.forget(*place, kind)]:
                # It was another node's.
                self.changed(*place)
            elif place in self._minding and kind_of(*place) not in self._kinds(place):
                # Compiled commands, which put strings in its place and delete it, tell nobody.
                self.changed(*place)
        self._sweep = None
        if len(some) == BLOCKED_SLICE_COUNT:
            # Others are served between these and the next.
            self._sweep = self._clock.callLater(BLOCKED_PAUSE_SECONDS, self._look_at_some)
        elif self._queues:
            self._sweep = self._clock.callLater(BLOCKED_SLICE_SECONDS, self._look_again)
