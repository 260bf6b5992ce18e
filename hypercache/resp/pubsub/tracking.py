"""Client-side caching: which clients track keys, what they have read, and what they hear of its changes (CLIENT TRACKING).

Whoever reads a key is told once of its next change. What is remembered for that is bounded by keys: beyond the bound the oldest are
told as changed. Clients in broadcasting mode hear of every key that begins as they said, and nothing is remembered of their reads.

Others say what changes: `hypercache.replication.tracking` in this node's stores, `hypercache.cluster.tracking` in those of other
nodes.
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from hypercache.limits import TRACKED_KEYS_MAX_COUNT
from hypercache.resp.placement import key_places
from hypercache.resp.replies import array, bulk, bulks, integer, nil, push

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Run = Callable[[Session, Command, list[bytes]], bytes | None]

CHANNEL: Final = b"__redis__:invalidate"
"""Where clients of RESP2 hear of changes, whoever has them sent there."""

_OLDEST_COUNT: Final = 1024
"""So many of the oldest keys are looked up at once."""

_BATCH: Final = "hypercache.batch"


class Tracking:
    """How one client tracks what it reads."""

    __slots__ = (
        "_trackers",
        "broken",
        "caching",
        "changed",
        "mode",
        "noloop",
        "number",
        "prefixes",
        "redirect",
        "session",
        "target",
        "waits",
        "whole",
    )

    def __init__(self, trackers: Trackers, session: Session, number: int) -> None:
        self._trackers = trackers
        self.session = session
        self.number = number  # unlike that of any other
        self.mode = ""  # ``optin``, ``optout``, ``bcast``, or empty where all that it reads is remembered
        self.noloop = False  # whether it wants to hear nothing of its own changes
        self.prefixes: dict[bytes, None] = {}  # what the keys begin with that it hears of in mode ``bcast``
        self.target: Session | None = None  # the client that its messages go to; None for itself
        self.redirect = 0  # that one's number, 0 for none
        # `broken`: whether the target was gone when there was a message.
        # `caching`: whether it has said that its next command is another case than the mode has it.
        # `waits`: whether commands of it are under way elsewhere: what they read may be older than what it would be told now.
        # `whole`: whether it is to forget everything.
        self.broken = self.caching = self.waits = self.whole = False
        self.changed: dict[bytes, None] = {}  # what it is to be told, in the order of the changes

    @property
    def is_plain(self) -> bool:
        """Whether its commands are run like anybody's."""
        return self.mode == "bcast" and not self.noloop

    @property
    def remembers(self) -> bool:
        """Whether what the next command reads is remembered."""
        if self.mode == "bcast":
            return False
        return self.caching if self.mode == "optin" else not self.caching

    @property
    def is_held(self) -> bool:
        """Whether it must get replies before it is told anything: those of a client that waits for a key come whenever."""
        return self.waits and self.session.blocked is None

    def settled(self) -> None:
        """Hear that the replies that its client waited for are there."""
        self.waits = False
        self.ran()
        if self.changed or self.whole:
            self._trackers.tell_soon(self)

    def ran(self) -> None:
        """Hear that a command is over: what was said of it holds for no other, but for all of a transaction."""
        if self.session.transaction is None:
            self.caching = False

    def follow(self, session: Session, entry: Command, request: list[bytes], run: Run) -> bytes | None:
        """Run a command of its client on this node's store, and note what that reads and writes."""
        trackers = self._trackers
        if self.noloop and _changes(entry):
            # What others did before is not its own doing.
            trackers.catch_up()
            reply = run(session, entry, request)
            trackers.writer = self, frozenset([request[at] for at in key_places(entry, request)])
            trackers.catch_up()
            trackers.writer = None
        else:
            reply = run(session, entry, request)
        if "readonly" in entry.flags and not entry.runs_script and self.remembers:
            self.reads(session.store, [request[at] for at in key_places(entry, request)])
        return reply

    def reads(self, store: Any, keys: Iterable[bytes]) -> None:
        """Take note that its client was given what is under keys of this node's store."""
        if self.remembers:
            self._trackers.catch_up_with(store)
            self._trackers.read(self.number, store.name, keys)

    def sends(self, store: Any, commands: Iterable[tuple[Command, list[bytes]]]) -> bool:
        """Take note that commands go to other nodes; return whether these are to say when what they read changes."""
        if not self.remembers:
            return False
        keys = [
            request[at]
            for entry, request in commands
            if "readonly" in entry.flags or entry.runs_script or entry.name == _BATCH
            for at in key_places(entry, request)
        ]
        self._trackers.read(self.number, store.name, keys, elsewhere=True)
        return bool(keys)

    def own(self, commands: Iterable[tuple[Command, list[bytes]]]) -> tuple[bytes, ...]:
        """Return the keys of which its client is to hear nothing when other nodes have run these commands (``NOLOOP``)."""
        if not self.noloop:
            return ()
        return tuple(
            dict.fromkeys(request[at] for entry, request in commands if _changes(entry) for at in key_places(entry, request))
        )

    def wrote(self, store: str, keys: Collection[bytes], *, surely: bool) -> None:
        """Tell who has read keys that its client has changed them at another node, which says nothing of that.

        Where that is not sure, the client hears of it, too.
        """
        trackers = self._trackers
        if surely:
            trackers.writer = self, frozenset(keys)
        for key in keys:
            readers = trackers.elsewhere.take(store, key)
            trackers.note(key, readers, self.number if surely else None)
            if surely and self.number in readers:
                # Where the command has changed nothing, the node there tells of the next change.
                trackers.elsewhere.add(store, key, self.number)
        trackers.broadcast(keys)
        trackers.writer = None


class Reads:
    """The readers of keys, by store and key: a number, or several. `count` is the number of keys, `items` that of readers."""

    def __init__(self) -> None:
        self._stores: dict[str, dict[bytes, int | set[int]]] = {}
        # Some of the oldest.
        self._oldest: list[tuple[str, bytes]] = []
        self.count = self.items = 0

    def add(self, store: str, key: bytes, number: int) -> None:
        """Take note of a reader."""
        readers = self._stores.setdefault(store, {})
        found = readers.get(key)
        if found is None:
            readers[key] = number
            self.count += 1
        elif found.__class__ is set:
            if number in found:
                return
            found.add(number)
        elif found == number:
            return
        else:
            readers[key] = {found, number}  # type: ignore[arg-type]
        self.items += 1

    def take(self, store: str, key: bytes) -> Collection[int]:
        """Return who has read a key, and forget that."""
        readers = self._stores.get(store)
        found = None if readers is None else readers.pop(key, None)
        if found is None:
            return ()
        some: Collection[int] = found if isinstance(found, set) else (found,)
        self.count -= 1
        self.items -= len(some)
        return some

    def has(self, store: str) -> bool:
        """Say whether anything of a store was read."""
        return bool(self._stores.get(store))

    def take_oldest(self) -> tuple[bytes, Collection[int]]:
        """Return one of the keys that were read first, and its readers, and forget it."""
        while True:
            if not self._oldest:
                # A dictionary is slow to say which is its first after many of these went.
                name = max(self._stores, key=lambda each: len(self._stores[each]))
                self._oldest = [(name, key) for key in islice(self._stores[name], _OLDEST_COUNT)][::-1]
            name, key = self._oldest.pop()
            readers = self.take(name, key)
            if readers:
                return key, readers

    def clear(self) -> None:
        """Forget everything."""
        self._stores.clear()
        self._oldest.clear()
        self.count = self.items = 0


class Trackers:
    """The clients of a node that track keys."""

    def __init__(self) -> None:
        self.clock: Any = None  # the reactor; None where `tell` is called by hand
        self.here = Reads()  # who has read what of this node's stores
        self.elsewhere = Reads()  # who has read what at other nodes
        self.prefixes: dict[bytes, dict[Tracking, None]] = {}  # who hears of the keys that begin so
        # Whose changes are being told, and of which keys; None for anybody's.
        self.writer: tuple[Tracking, frozenset[bytes]] | None = None
        self.watchers: list[Callable[[], None]] = []  # called whenever somebody begins or ends, and when prefixes come or go
        self.catch_up: Callable[..., None] = lambda **_: None  # `Changes.drain`: has all that was changed here told now
        self._max_keys = TRACKED_KEYS_MAX_COUNT
        self._clients: dict[int, Tracking] = {}
        self._last = 0
        # What is to be told by prefix, and who did it last.
        self._broadcast: dict[bytes, dict[bytes, Tracking | None]] = {}
        self._due: dict[Tracking, None] = {}
        self._soon: Any = None

    def __len__(self) -> int:
        return len(self._clients)

    # Who tracks

    def start(self, session: Session, prefixes: Iterable[bytes]) -> Tracking:
        """Have a client track keys; return how."""
        tracking = session.tracking
        if not isinstance(tracking, Tracking):
            self._last += 1
            tracking = session.tracking = self._clients[self._last] = Tracking(self, session, self._last)
        for prefix in prefixes:
            tracking.prefixes[prefix] = None
            self.prefixes.setdefault(prefix, {})[tracking] = None
        self._tell_watchers()
        return tracking

    def stop(self, session: Session) -> None:
        """Have a client track nothing any more. What it has read is forgotten with the next change of that."""
        tracking, session.tracking = session.tracking, None
        if not isinstance(tracking, Tracking):
            return
        del self._clients[tracking.number]
        self._due.pop(tracking, None)
        for prefix in tracking.prefixes:
            clients = self.prefixes[prefix]
            del clients[tracking]
            if not clients:
                del self.prefixes[prefix]
                self._broadcast.pop(prefix, None)
        if not self._clients:
            self.here.clear()
            self.elsewhere.clear()
        self._tell_watchers()

    def _tell_watchers(self) -> None:
        for watcher in self.watchers:
            watcher()

    # What is read

    @property
    def max_keys(self) -> int:
        """How many keys are remembered (``tracking-table-max-keys``); 0 for any number."""
        return self._max_keys

    @max_keys.setter
    def max_keys(self, count: int) -> None:
        self._max_keys = count
        self._bound()

    def read(self, number: int, store: str, keys: Iterable[bytes], *, elsewhere: bool = False) -> None:
        """Take note that a client was given what is under keys."""
        reads = self.elsewhere if elsewhere else self.here
        for key in keys:
            reads.add(store, key, number)
        self._bound()

    def catch_up_with(self, store: Any) -> None:
        """Have told what was changed in a store before it is read."""
        if store.lapsed is None or store.lapsed or store.dirty or store.received:
            self.catch_up()

    def _bound(self) -> None:
        while self._max_keys and self.here.count + self.elsewhere.count > self._max_keys:
            reads = max(self.here, self.elsewhere, key=lambda each: each.count)
            key, readers = reads.take_oldest()
            self.note(key, readers)

    # What changes

    def changes(self, store: str, keys: Iterable[bytes], *, elsewhere: bool = False) -> None:
        """Tell whoever has read one of these keys that it has changed."""
        reads = self.elsewhere if elsewhere else self.here
        if not reads.has(store):
            return
        own, (writer, written) = None, self.writer or (None, frozenset[bytes]())
        if writer is not None:
            own = writer.number
        for key in keys:
            readers = reads.take(store, key)
            if readers:
                self.note(key, readers, own if key in written else None)

    def broadcast(self, keys: Iterable[bytes]) -> None:
        """Tell whoever wants to hear of all keys that begin like these."""
        writer, written = self.writer or (None, frozenset[bytes]())
        for prefix in self.prefixes:
            some = self._broadcast.setdefault(prefix, {})
            for key in keys:
                if key.startswith(prefix):
                    some[key] = writer if key in written else None
        self.tell_soon()

    def forget(self, *, everybody: bool = False) -> None:
        """Tell clients that all keys they read may have changed; with ``everybody`` also those whose reads are not recorded."""
        if not (everybody or self.here.count or self.elsewhere.count):
            return
        self.here.clear()
        self.elsewhere.clear()
        for tracking in self._clients.values():
            if everybody or tracking.mode != "bcast":
                tracking.whole = True
                tracking.changed.clear()
                self._due[tracking] = None
        self.tell_soon()

    def note(self, key: bytes, readers: Iterable[int], own: int | None = None) -> None:
        """Have readers told soon that a key has changed, but for the one whose own doing that is."""
        for number in readers:
            tracking = self._clients.get(number)
            if tracking is not None and number != own:
                tracking.changed[key] = None
                self._due[tracking] = None
        self.tell_soon()

    # What is told

    def tell_soon(self, tracking: Tracking | None = None) -> None:
        """Tell what is noted at the end of this turn of the reactor: behind the replies to what was read before."""
        if tracking is not None:
            self._due[tracking] = None
        if self._soon is None and self.clock is not None and (self._due or self._broadcast):
            self._soon = self.clock.callLater(0, self.tell)

    def settle(self) -> None:
        """Tell what has changed by now: somebody who tracks keys is about to get replies, which may show later changes."""
        # Of what a script is in the midst of, all is told or nothing.
        self.catch_up(halves=False)
        if self._soon is not None:
            self._soon.cancel()
            self.tell()

    def tell(self) -> None:
        """Tell what is noted."""
        self._soon = None
        # One message a client: each costs the socket a turn.
        messages: dict[Session, list[bytes]] = {}
        due, self._due = self._due, {}
        for tracking in due:
            if tracking.is_held:
                # It is told with the replies.
                continue
            if tracking.whole:
                tracking.whole = False
                self._add(messages, tracking, None)
            changed, tracking.changed = tracking.changed, {}
            for key in changed:
                self._add(messages, tracking, (key,))
        broadcast, self._broadcast = self._broadcast, {}
        for prefix, keys in broadcast.items():
            if keys:
                for tracking in list(self.prefixes.get(prefix, ())):
                    others = [key for key, writer in keys.items() if not tracking.noloop or writer is not tracking]
                    if others and tracking.is_held:
                        tracking.changed.update(dict.fromkeys(others))
                    elif others:
                        self._add(messages, tracking, others)
        for session, parts in messages.items():
            if session.channels:
                # What was published before comes first.
                session.server.channels.flush(session)
            session.push(b"".join(parts))

    def _add(self, messages: dict[Session, list[bytes]], tracking: Tracking, keys: Sequence[bytes] | None) -> None:
        """Have a client, or the one that it named, told the names of keys; None for all that there are."""
        client, target = tracking.session, tracking.target
        if target is not None and target.closing:
            tracking.broken = True
            if client.resp == 3:
                messages.setdefault(client, []).append(push(3, [bulk(b"tracking-redir-broken"), integer(tracking.redirect)]))
            return
        told = target or client
        what = nil(told.resp) if keys is None else bulks(keys)
        if told.resp == 3:
            messages.setdefault(told, []).append(push(3, [bulk(b"invalidate"), what]))
        elif target is not None and target.channels:
            messages.setdefault(told, []).append(array([bulk(b"message"), bulk(CHANNEL), what]))

    def figures(self) -> dict[str, int]:
        """Return what INFO's section of statistics shows."""
        return {
            "tracking_total_keys": self.here.count + self.elsewhere.count,
            "tracking_total_items": self.here.items + self.elsewhere.items,
            "tracking_total_prefixes": len(self.prefixes),
        }


def _changes(entry: Command) -> bool:
    """Say whether a command may change something."""
    return "write" in entry.flags or entry.runs_script or entry.name == _BATCH
