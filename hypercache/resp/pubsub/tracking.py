"""Client-side caching (CLIENT TRACKING): the tracking table and invalidation messages.

A client that reads a key gets one invalidation at the key's next change. The table has a key limit; above it, the oldest keys are
invalidated. Clients in broadcast mode get invalidations for all keys with their prefixes, and their reads are not recorded.

As in Redis, only a flush is sent as a null, which some clients ignore. If changes may have been missed for another reason, the
tracked keys are invalidated by name, and clients in broadcast mode, whose cached keys are unknown, are disconnected.

In `hypercache.cluster.clients`, `tracking_sink` reports changes in local stores, and `tracking` those on other nodes.
"""

from itertools import islice
from typing import TYPE_CHECKING, Any, Final, Protocol

from hypercache.listeners import Listeners
from hypercache.resp._limits import TRACKED_KEYS_MAX_COUNT, TRACKING_FLUSH_SECONDS, TRACKING_STEP_COUNT
from hypercache.resp.metadata.traits import IS_BATCH
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import array, bulk, bulks, integer, nil, push

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Sequence

    from twisted.internet.interfaces import IReactorTime

    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Run = Callable[[Session, Command, list[bytes]], bytes | None]

CHANNEL: Final = b"__redis__:invalidate"
"""The channel on which RESP2 clients receive redirected invalidations."""

REPLACED_STORE: Final = b"\0store:"
"""Precedes a store's name in the channel of the message that notifies a proxy of its replaced content."""

FLUSHED_STORE: Final = b"\0flush:"
"""Precedes a store's floor, a space and its name in the channel of the message that reports a flush."""

_OLDEST_COUNT: Final = 1024
"""Number of eviction candidates fetched at a time."""


class RemoteTargets(Protocol):
    """The redirect targets on other members. Implemented by `hypercache.cluster.clients._redirects.MemberRedirects`."""

    def is_remote(self, client_id: int) -> bool:
        """Return whether a client id may belong to another member."""

    def send(self, tracking: Tracking, keys: Sequence[bytes] | None) -> None:
        """Send an invalidation to a client's target, and call `Tracking.lose_target` later if that has disconnected.

        ``keys`` is None for a flush. If it is empty, changes were missed, and the target is disconnected. If the target cannot be
        reached, this sets `Tracking.broken`.
        """


class Tracking:
    """Tracking state of one client."""

    __slots__ = (
        "_trackers",
        "broadcasts",
        "broken",
        "caching",
        "changed",
        "flush_all",
        "flushed_floor",
        "mode",
        "noloop",
        "number",
        "prefixes",
        "redirect",
        "runs",
        "session",
        "target",
        "target_members",
        "waits",
    )

    def __init__(self, trackers: Trackers, session: Session, number: int) -> None:
        self._trackers = trackers
        self.session = session
        self.number = number  # unique tracking ID
        self.mode = ""  # ``optin``, ``optout``, ``bcast``, or empty to track every read
        self.noloop = False  # suppress invalidations for the client's own writes
        self.prefixes: dict[bytes, None] = {}  # subscribed key prefixes in ``bcast`` mode
        self.target: Session | None = None  # the REDIRECT target, if there is one in this process
        self.target_members: list[int] = []  # otherwise its member; several until the right one has confirmed it
        self.redirect = 0  # the target's client ID, or 0
        # `broken`: the target had disconnected when a message was due.
        # `caching`: CLIENT CACHING was sent for the next command.
        # `waits`: commands that may read tracked keys are in flight. Their results may be older than an invalidation sent now.
        # `flush_all`: a flush-all invalidation is pending.
        self.broken = self.caching = self.waits = self.flush_all = False
        self.changed: dict[bytes, None] = {}  # pending invalidations, in order of change
        self.broadcasts: dict[bytes, dict[bytes, None]] = {}  # the same in ``bcast`` mode, by prefix
        self.runs = 0  # the calls of `begin` without `end`
        self.flushed_floor = -1  # the floor of the last flush that the client has got, if it has run no command since

    @property
    def is_plain(self) -> bool:
        """Whether the client's commands need no tracking work."""
        return self.mode == "bcast" and not self.noloop

    @property
    def only_records_reads(self) -> bool:
        """Whether the client's commands need no other tracking work than `reads`."""
        return self.mode != "bcast" and not (self.noloop or self.caching)

    @property
    def remembers(self) -> bool:
        """Whether the keys read by the next command are tracked."""
        if self.mode == "bcast":
            return False
        return self.caching if self.mode == "optin" else not self.caching

    @property
    def is_held(self) -> bool:
        """Whether invalidations must wait for pending replies. They do not wait for a blocked command, which may never return."""
        return self.waits and self.session.blocked is None

    def begin(self) -> None:
        """Deliver the pending invalidations, and hold further ones until `end`: they must follow the replies to earlier reads."""
        if not self.runs:
            self._trackers.settle()
        self.runs += 1
        self.flushed_floor = -1

    def end(self) -> None:
        """End the hold of `begin`."""
        self.runs -= 1

    def settled(self) -> None:
        """Handle the arrival of the pending replies."""
        self.waits = False
        self.ran()
        if self.changed or self.broadcasts or self.flush_all:
            self._trackers.schedule_delivery(self)

    def lose_target(self) -> None:
        """Handle the news that an invalidation has not reached the redirect target on another member."""
        if self.session.tracking is self:
            self.broken = True
            if self.session.resp == 3:
                _push(self.session, [_redirect_broken(self)])

    def ran(self) -> None:
        """Reset CLIENT CACHING after a command. Inside MULTI it lasts for the whole transaction."""
        if self.session.transaction is None:
            self.caching = False

    def follow(self, session: Session, entry: Command, request: list[bytes], run: Run) -> bytes | None:
        """Run a command on the local store and track the keys it reads and writes."""
        trackers = self._trackers
        if self.noloop and _may_write(entry):
            # Process earlier writes first, so that they are not attributed to this client.
            trackers.catch_up()
            reply = run(session, entry, request)
            trackers.writer = self, frozenset([request[i] for i in key_positions(entry, request)])
            trackers.catch_up()
            trackers.writer = None
        else:
            reply = run(session, entry, request)
        if "readonly" in entry.flags and not entry.runs_script and self.remembers:
            self.reads(session.store, [request[i] for i in key_positions(entry, request)])
        return reply

    def reads(self, store: Any, keys: Iterable[bytes]) -> None:
        """Record that the client read keys from a local store."""
        if self.remembers:
            self._trackers.catch_up_with(store)
            self._trackers.read(self.number, store.name, keys)

    def sends(self, store: Any, commands: Iterable[tuple[Command, list[bytes]]]) -> bool:
        """Record the reads of forwarded commands. Return True if the remote nodes must send invalidations for them."""
        if not self.remembers:
            return False
        keys = [
            request[i]
            for entry, request in commands
            if "readonly" in entry.flags or entry.runs_script or IS_BATCH in entry.traits
            for i in key_positions(entry, request)
        ]
        self._trackers.read(self.number, store.name, keys, elsewhere=True)
        return bool(keys)

    def own(self, commands: Iterable[tuple[Command, list[bytes]]]) -> tuple[bytes, ...]:
        """Return the keys written by forwarded commands whose invalidations ``NOLOOP`` suppresses."""
        if not self.noloop:
            return ()
        return tuple(
            dict.fromkeys(request[i] for entry, request in commands if _may_write(entry) for i in key_positions(entry, request))
        )

    def wrote(self, store: str, keys: Collection[bytes], *, surely: bool) -> None:
        """Invalidate keys that this client changed on another node, which sends no invalidation for them.

        Unless ``surely`` is set, this client gets the invalidation too.
        """
        trackers = self._trackers
        if surely:
            trackers.writer = self, frozenset(keys)
        for key in keys:
            readers = trackers.elsewhere.take(store, key)
            trackers.note(key, readers, self.number if surely else None)
            if surely and self.number in readers:
                # If the command changed nothing, the remote node will still report the next change.
                trackers.elsewhere.add(store, key, self.number)
        trackers.broadcast(keys)
        trackers.writer = None


class TrackingTable:
    """Tracking table: maps store and key to one or more tracking IDs. `count` counts keys, and `items` counts readers."""

    def __init__(self) -> None:
        self._stores: dict[str, dict[bytes, int | set[int]]] = {}
        # Cached eviction candidates.
        self._oldest: list[tuple[str, bytes]] = []
        self.count = self.items = 0

    def add(self, store: str, key: bytes, number: int) -> None:
        """Record a reader of a key."""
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
        """Remove a key and return its readers."""
        readers = self._stores.get(store)
        found = None if readers is None else readers.pop(key, None)
        if found is None:
            return ()
        ids: Collection[int] = found if isinstance(found, set) else (found,)
        self.count -= 1
        self.items -= len(ids)
        return ids

    def has(self, store: str) -> bool:
        """Return True if any key of the store is tracked."""
        return bool(self._stores.get(store))

    def keys_by_store(self, only: str | None) -> dict[str, list[bytes]]:
        """Return the tracked keys of one store, or of all stores for None."""
        return {name: list(keys) for name, keys in self._stores.items() if keys and only in (None, name)}

    def take_oldest(self) -> tuple[bytes, Collection[int]]:
        """Remove one of the oldest keys and return it with its readers."""
        while True:
            if not self._oldest:
                # Finding a dict's first item is slow after many leading items were deleted, so fetch a batch.
                name = max(self._stores, key=lambda each: len(self._stores[each]))
                self._oldest = [(name, key) for key in islice(self._stores[name], _OLDEST_COUNT)][::-1]
            name, key = self._oldest.pop()
            readers = self.take(name, key)
            if readers:
                return key, readers

    def clear(self) -> None:
        """Remove all keys."""
        self._stores.clear()
        self._oldest.clear()
        self.count = self.items = 0


class Trackers:
    """All tracking clients of a node."""

    def __init__(self, clock: IReactorTime | None = None) -> None:
        self.clock = clock  # the reactor; if None, the caller must send the invalidations
        self.here = TrackingTable()  # reads from local stores
        self.elsewhere = TrackingTable()  # reads from other nodes
        self.prefixes: dict[bytes, dict[Tracking, None]] = {}  # broadcast subscribers by prefix
        # The client and keys of the write being processed, for NOLOOP; None if the writer is unknown.
        self.writer: tuple[Tracking, frozenset[bytes]] | None = None
        self.watchers: Listeners[[]] = Listeners()  # called when a client starts or stops tracking, or prefixes change
        # Processes all pending local changes. It is the bound method `Changes.drain`, because tracked commands call it.
        self.catch_up: Callable[[], None] = lambda: None
        self.remote: RemoteTargets | None = None  # None without a cluster port
        self.reporters_of: Callable[[str], int] = lambda store: 0  # the number of primaries that report a store's flush
        self._max_keys = TRACKED_KEYS_MAX_COUNT
        self._clients: dict[int, Tracking] = {}
        self._last_id = 0
        # Pending broadcast invalidations: prefix to key to its writer, or None if there are several.
        self._broadcast: dict[bytes, dict[bytes, Tracking | None]] = {}
        # The keys that `invalidate_all` has not reached yet, by table and store.
        self._outdated: dict[tuple[TrackingTable, str], list[bytes]] = {}
        self._floors: dict[str, int] = {}  # by store, the floor of the last flush that a primary has reported
        self._missing_reports: dict[str, int] = {}  # by store, the number of primaries that have yet to report that flush
        self._due: dict[Tracking, None] = {}
        self._flush_call: Any = None

    def __len__(self) -> int:
        return len(self._clients)

    # Clients

    def start(self, session: Session, prefixes: Iterable[bytes]) -> Tracking:
        """Enable tracking for a session and return its state."""
        tracking = session.tracking
        if not isinstance(tracking, Tracking):
            self._last_id += 1
            tracking = session.tracking = self._clients[self._last_id] = Tracking(self, session, self._last_id)
        for prefix in prefixes:
            tracking.prefixes[prefix] = None
            self.prefixes.setdefault(prefix, {})[tracking] = None
        self.watchers()
        return tracking

    def stop(self, session: Session) -> None:
        """Disable tracking for a session. Its table entries are removed when their keys next change."""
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
            self._clear_tables()
        self.watchers()

    def _clear_tables(self) -> None:
        self.here.clear()
        self.elsewhere.clear()
        self._outdated.clear()

    # Reads

    @property
    def max_keys(self) -> int:
        """Maximum number of tracked keys (``tracking-table-max-keys``); 0 for unlimited."""
        return self._max_keys

    @max_keys.setter
    def max_keys(self, count: int) -> None:
        self._max_keys = count
        self._enforce_limit()

    def read(self, number: int, store: str, keys: Iterable[bytes], *, elsewhere: bool = False) -> None:
        """Record that a client read keys."""
        reads = self.elsewhere if elsewhere else self.here
        for key in keys:
            reads.add(store, key, number)
        self._enforce_limit()

    def catch_up_with(self, store: Any) -> None:
        """Process a store's pending changes before a read is recorded."""
        if store.invalidated is None or store.invalidated or store.dirty or store.received:
            self.catch_up()

    def _enforce_limit(self) -> None:
        while self._max_keys and self.here.count + self.elsewhere.count > self._max_keys:
            reads = max(self.here, self.elsewhere, key=lambda each: each.count)
            key, readers = reads.take_oldest()
            self.note(key, readers)

    # Changes

    def changes(self, store: str, keys: Iterable[bytes], *, elsewhere: bool = False) -> None:
        """Queue invalidations for the readers of changed keys."""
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
        """Queue invalidations for broadcast clients whose prefixes match the keys."""
        writer, written = self.writer or (None, frozenset[bytes]())
        for prefix in self.prefixes:
            pending = self._broadcast.setdefault(prefix, {})
            for key in keys:
                if key.startswith(prefix):
                    pending[key] = writer if key in written and pending.get(key, writer) is writer else None
        self.schedule_delivery()

    def forget(self, *, everybody: bool = False) -> None:
        """Queue the null invalidation of a flush. With ``everybody``, broadcast clients get it too."""
        if not (everybody or self.here.count or self.elsewhere.count):
            return
        self._flush([each for each in self._clients.values() if everybody or each.mode != "bcast"])

    def flushed(self, store: str, floor: int, *, is_primary: bool = True) -> None:
        """Queue the null invalidation of a flush, which each primary of the store and the local replica report.

        A client gets it again only if it may have read from another primary in between. In broadcast mode that is unknown,
        because other connections may fill its cache. So it gets the null after the last report.
        """
        if not self._clients:
            # The other primaries do not report to this node.
            return
        if not is_primary and floor <= self._floors.get(store, -1):
            self._outdate(self.here, store)
            return
        if is_primary and floor > self._floors.get(store, -1):
            self._floors[store], self._missing_reports[store] = floor, self.reporters_of(store)
            if self._missing_reports[store] > 1 and self.clock is not None:
                self.clock.callLater(TRACKING_FLUSH_SECONDS, self._end_reports, store, floor)
        if is_primary and floor == self._floors[store] and store in self._missing_reports:
            self._missing_reports[store] -= 1
        # FLUSHALL gives all stores the same floor.
        is_last = not any(count > 0 and self._floors[name] == floor for name, count in self._missing_reports.items())
        clients = [each for each in self._clients.values() if each.flushed_floor != floor and (is_last or each.mode != "bcast")]
        for tracking in clients:
            tracking.flushed_floor = floor
        self._flush(clients)

    def _end_reports(self, store: str, floor: int) -> None:
        """Stop waiting for the primaries that have not reported a flush. A later report causes another null."""
        if self._floors[store] == floor and self._missing_reports.pop(store, 0) > 0:
            self._queue_null([each for each in self._clients.values() if each.mode == "bcast"])

    def _flush(self, clients: list[Tracking]) -> None:
        self._clear_tables()
        self._queue_null(clients)

    def _queue_null(self, clients: list[Tracking]) -> None:
        for tracking in clients:
            tracking.flush_all = True
            tracking.changed.clear()
            self._due[tracking] = None
        self.schedule_delivery()

    def invalidate_all(self, store: str | None = None, *, only_elsewhere: bool = False) -> None:
        """Invalidate the tracked keys of a store, or of all stores, by name. It takes `TRACKING_STEP_COUNT` per delivery."""
        for reads in (self.elsewhere,) if only_elsewhere else (self.here, self.elsewhere):
            self._outdate(reads, store)

    def _outdate(self, reads: TrackingTable, store: str | None) -> None:
        self._outdated.update({(reads, name): keys for name, keys in reads.keys_by_store(store).items()})
        self.schedule_delivery()

    def _take_outdated(self) -> None:
        left = TRACKING_STEP_COUNT
        for (reads, store), keys in list(self._outdated.items()):
            while keys and left:
                key, left = keys.pop(), left - 1
                self.note(key, reads.take(store, key))
            if not keys:
                del self._outdated[reads, store]

    def close_broadcast_clients(self, is_affected: Callable[[Any], bool] = lambda store: True) -> None:
        """Disconnect the clients in broadcast mode whose selected store is affected, once no command is running."""
        if self.prefixes and self.clock is not None:
            clients = [each for each in self._clients.values() if each.mode == "bcast" and is_affected(each.session.store)]
            self.clock.callLater(0, self._close_recipients, clients)

    def _close_recipients(self, clients: list[Tracking]) -> None:
        for tracking in clients:
            if tracking.session.tracking is not tracking:
                continue
            if tracking.target is None and tracking.redirect and self.remote is not None:
                self.remote.send(tracking, ())
            elif tracking.target is not None or tracking.session.resp == 3:
                _disconnect(tracking.target or tracking.session)

    def note(self, key: bytes, readers: Iterable[int], own: int | None = None) -> None:
        """Queue an invalidation of a key for its readers, except the writer ``own``."""
        for number in readers:
            tracking = self._clients.get(number)
            if tracking is not None and number != own:
                tracking.changed[key] = None
                self._due[tracking] = None
        self.schedule_delivery()

    # Delivery

    def schedule_delivery(self, tracking: Tracking | None = None) -> None:
        """Schedule delivery for the end of this reactor iteration, after the replies to earlier reads."""
        if tracking is not None:
            self._due[tracking] = None
        if self._flush_call is None and self.clock is not None and (self._due or self._broadcast or self._outdated):
            self._flush_call = self.clock.callLater(0, self.deliver)

    def settle(self) -> None:
        """Deliver pending invalidations now, before a tracking client gets replies that may reflect later changes."""
        # A suspended script's changes are delivered all or nothing.
        self.catch_up()
        if self._flush_call is not None:
            self._flush_call.cancel()
            self.deliver()

    def deliver(self) -> None:
        """Deliver the queued invalidations."""
        self._take_outdated()
        self._take_broadcasts()
        self._flush_call = None
        # One write per client, because each write costs a socket operation.
        messages: dict[Session, list[bytes]] = {}
        due, self._due = self._due, {}
        for tracking in due:
            if tracking.runs:
                self._due[tracking] = None
            else:
                self._add_queued(messages, tracking)
        for session, parts in messages.items():
            _push(session, parts)
        self.schedule_delivery()

    def _take_broadcasts(self) -> None:
        broadcast, self._broadcast = self._broadcast, {}
        for prefix, keys in broadcast.items():
            for tracking in self.prefixes.get(prefix, ()):
                if others := {key: None for key, writer in keys.items() if not tracking.noloop or writer is not tracking}:
                    tracking.broadcasts.setdefault(prefix, {}).update(others)
                    self._due[tracking] = None

    def deliver_redirected(self, target: Session, invalidations: Iterable[Sequence[bytes] | None]) -> None:
        """Deliver the invalidations that clients of another member redirect to a client here (`RemoteTargets.send`)."""
        invalidations = list(invalidations)
        if not all(keys is None or keys for keys in invalidations):
            _disconnect(target)
        elif target.resp == 3 or target.channels:
            _push(target, [_invalidation(target, keys) for keys in invalidations])

    def take(self, tracking: Tracking) -> list[bytes]:
        """Return the invalidations that follow a client's replies, for the same write.

        In a later write, they could arrive after the client has read its own outdated copy of a key that it has just changed.
        """
        messages: dict[Session, list[bytes]] = {}
        if tracking.redirect in (0, tracking.session.client_id):
            self.catch_up()
            if self._broadcast:
                self._take_broadcasts()
            self._add_queued(messages, tracking)
        return messages.get(tracking.session, [])

    def _add_queued(self, messages: dict[Session, list[bytes]], tracking: Tracking) -> None:
        if tracking.is_held:
            # Delivered together with the replies.
            return
        if tracking.flush_all:
            tracking.flush_all = False
            self._add(messages, tracking, None)
        changed, tracking.changed = tracking.changed, {}
        for key in changed:
            self._add(messages, tracking, (key,))
        if tracking.broadcasts:
            broadcasts, tracking.broadcasts = tracking.broadcasts, {}
            for keys in broadcasts.values():
                self._add(messages, tracking, list(keys))

    def _add(self, messages: dict[Session, list[bytes]], tracking: Tracking, keys: Sequence[bytes] | None) -> None:
        """Encode an invalidation for the client or its redirect target. ``keys`` is None for flush-all."""
        client, target = tracking.session, tracking.target
        if target is None and tracking.redirect and self.remote is not None and not tracking.broken:
            self.remote.send(tracking, keys)
            if not tracking.broken:
                return
        if tracking.broken or (target is not None and target.closing):
            tracking.broken = True
            if client.resp == 3:
                messages.setdefault(client, []).append(_redirect_broken(tracking))
            return
        recipient = target or client
        if recipient.resp == 3 or (target is not None and target.channels):
            messages.setdefault(recipient, []).append(_invalidation(recipient, keys))

    def stats(self) -> dict[str, int]:
        """Return the fields for INFO stats."""
        return {
            "tracking_total_keys": self.here.count + self.elsewhere.count,
            "tracking_total_items": self.here.items + self.elsewhere.items,
            "tracking_total_prefixes": len(self.prefixes),
        }


def _invalidation(recipient: Session, keys: Sequence[bytes] | None) -> bytes:
    payload = nil(recipient.resp) if keys is None else bulks(keys)
    return push(3, [bulk(b"invalidate"), payload]) if recipient.resp == 3 else array([bulk(b"message"), bulk(CHANNEL), payload])


def _redirect_broken(tracking: Tracking) -> bytes:
    return push(3, [bulk(b"tracking-redir-broken"), integer(tracking.redirect)])


def _push(session: Session, messages: list[bytes]) -> None:
    if session.channels:
        # Messages published earlier go first.
        session.server.channels.flush(session)
    session.push(b"".join(messages))


def _disconnect(session: Session) -> None:
    """Close a client's connection after its pending replies. A client must then discard its cache."""
    client = session.server.clients.get(session.client_id)
    if client is not None and not session.closing:
        client.finish()


def _may_write(entry: Command) -> bool:
    """Return True if the command may write."""
    return "write" in entry.flags or entry.runs_script or IS_BATCH in entry.traits
