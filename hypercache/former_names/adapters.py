"""Former attributes and arguments whose replacements have another form, so that an alias is not enough."""

from __future__ import annotations

import inspect
from collections import defaultdict
from functools import cached_property, wraps
from importlib import import_module
from operator import attrgetter
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any, Final

from hypercache.former_names import search, serving
from hypercache.former_names._moved_limits import HOMES, add_moved_limits, take_assigned
from hypercache.former_names.protocols import add_contract_members, declare_store_time
from hypercache.listeners import Listeners

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence
    from types import ModuleType


def _widens(current: Any, *, optional: Sequence[str] = (), added: Sequence[str] = ()) -> Callable[[Any], Any]:
    """Like `functools.wraps`, with a signature in which some parameters are optional, and keywords are added."""

    def decorate(function: Any) -> Any:
        old = inspect.signature(current).parameters.values()
        new = [inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=None) for name in added]
        function = wraps(current)(function)
        function.__signature__ = inspect.Signature(
            [*(each.replace(default=None) if each.name in optional else each for each in old), *new]
        )
        return function

    return decorate


def _add_holds(module: ModuleType) -> None:
    """``Feed.holds`` was the check of queued keys, or None while no check was necessary."""

    def read(feed: Any) -> Any:
        return feed.recipient.needs_key if feed.checks_keys else None

    def assign(feed: Any, holds: Callable[[str, bytes], bool] | None) -> None:
        feed.checks_keys = holds is not None
        if holds is None:
            vars(feed.recipient).pop("needs_key", None)
        else:
            feed.recipient.needs_key = holds

    module.Feed.holds = property(read, assign)


def _complete_recipients(module: ModuleType) -> None:
    """A ``Recipient`` had neither ``needed_slots`` nor ``related_keys``."""
    defaults = import_module("hypercache.replication.stream.recipient").NullRecipient()

    class Completed:
        def __init__(self, former: Any) -> None:
            self._former = former

        def __getattr__(self, name: str) -> Any:
            return getattr(self._former if hasattr(self._former, name) else defaults, name)

    def assign(feed: Any, recipient: Any) -> None:
        is_complete = hasattr(recipient, "needed_slots") and hasattr(recipient, "related_keys")
        feed._recipient = recipient if is_complete else Completed(recipient)

    module.UnitFeed.recipient = property(attrgetter("_recipient"), assign)


def _accept_listed_slots(module: ModuleType) -> None:
    """``SyncJob.compare``, and so ``AntiEntropy.sync``, took the slots' numbers in place of a slot set."""
    current = module.SyncJob.compare

    @wraps(current)
    def compare(self: Any, stores: Any, slots: Any) -> None:
        current(self, stores, slots if isinstance(slots, int) else import_module("hypercache.slots").flags_of(slots))

    module.SyncJob.compare = compare


def _adapt_replicator(module: ModuleType) -> None:
    """``RingReplicator(make_feed=...)`` took a factory that has no argument for the recipient, and `Ring.changed` was a list."""
    current = module.RingReplicator.__init__

    @_widens(current, optional=["new_feed"], added=["make_feed"])
    def initialize(self: Any, keyspace: Any, changes: Any, ring: Any, *, make_feed: Any = None, **named: Any) -> None:
        def new_feed(extended: bool, recipient: Any) -> Any:
            feed = make_feed(extended)
            feed.recipient, feed.framer.reference_to = recipient, recipient.reference_to
            return feed

        if make_feed is not None:
            named["new_feed"] = new_feed
        if not isinstance(ring.changed, Listeners):
            ring.changed = Listeners(ring.changed)
        current(self, keyspace, changes, ring, **named)

    module.RingReplicator.__init__ = initialize


def _default_backfill_progress(module: ModuleType) -> None:
    """``Backfill`` had no argument for its progress, and attached itself to the read-through."""
    current = module.Backfill.__init__

    @_widens(current, optional=["progress"])
    def initialize(self: Any, keyspace: Any, queue: Any, reading: Any, *arguments: Any, **named: Any) -> None:
        if "progress" not in named:
            progress = named["progress"] = module.BackfillProgress()
            reading.is_complete, reading.is_settled = progress.is_complete, progress.is_settled
        current(self, keyspace, queue, reading, *arguments, **named)

    module.Backfill.__init__ = initialize


def _add_everywhere(module: ModuleType) -> None:
    """``EVERYWHERE`` had the name of each declared command with `Command.everywhere`, including those of plug-ins."""
    current = module.command
    names: set[str] = set()

    @wraps(current)
    def command(name: str, *arguments: Any, **named: Any) -> Any:
        if named.get("flushes") or named.get("shares"):
            names.add(name)
        return current(name, *arguments, **named)

    vars(module).update(command=command, EVERYWHERE=names)


def _report_awaited_slots(module: ModuleType) -> None:
    """``SyncGroups`` set ``AntiEntropy.awaited``, for which there was no argument."""
    current = module.SyncGroups.__init__

    @wraps(current)
    def initialize(self: Any, ring: Any, anti_entropy: Any, *arguments: Any, **named: Any) -> None:
        current(self, ring, anti_entropy, *arguments, **named)
        default = import_module("hypercache.replication.sync.anti_entropy").none_awaited
        if getattr(anti_entropy, "awaited", default) is default:
            anti_entropy.awaited = lambda store: int.from_bytes(self.of(store).handover.waiting or b"")

    module.SyncGroups.__init__ = initialize


def _set_notification_clocks(module: ModuleType) -> None:
    """``connect_notifications`` gave its clock to the server context, which had no argument for one."""
    current = module.connect_notifications

    @wraps(current)
    def connect(server: Any, cluster_port: Any, barrier: Any, clock: Any, *arguments: Any, **named: Any) -> Any:
        server.trackers.clock = server.channels.clock = clock
        return current(server, cluster_port, barrier, clock, *arguments, **named)

    vars(module).update(connect_notifications=connect)


def _accept_start_method(module: ModuleType) -> None:
    """A subclass of ``Role`` started all its parts in ``_start``, and stopped them in ``stopService``."""
    current = module.Role.services.func

    @wraps(current)
    def services(role: Any) -> Any:
        if type(role)._services is module.Role._services and hasattr(role, "_start"):
            return module.OrderedServices(role.name, module.Step("role", role._start))
        return current(role)

    module.Role.services = cached_property(services)
    module.Role.services.__set_name__(module.Role, "services")


def _add_serve_near(module: ModuleType) -> None:
    """``ProxyReads.serve_near`` put the replies into a pending batch."""

    def serve_near(self: Any, session: Any, entries: Any, requests: Any, pending: Any) -> bool:
        replies = self.near_replies(session, entries, requests)
        for index, reply in enumerate(replies or ()):
            pending.put(index, reply)
        return replies is not None

    module.ProxyReads.serve_near = serve_near


def _add_batch_replies(module: ModuleType) -> None:
    """``PendingBatch`` took several replies at once, or all of them concatenated."""

    def put_some(self: Any, indexes: Sequence[int], replies: Sequence[bytes]) -> None:
        for index, reply in zip(indexes, replies, strict=True):
            self.put(index, reply)

    def put_all(self: Any, replies: bytes) -> None:
        self._replies, self._missing = replies, 0
        if self._settled:
            self._done(replies)

    module.PendingBatch.put_some, module.PendingBatch.put_all = put_some, put_all


def _add_send_batch(module: ModuleType) -> None:
    """``Forwarding`` had a method for a `hypercache.former_helpers.ForwardedBatch`."""

    def send_forwarded_batch(self: Any, node: int, forwarded_batch: Any) -> None:
        self.send(node, forwarded_batch.session, forwarded_batch.tasks())

    module.Forwarding.send_forwarded_batch = send_forwarded_batch


def _add_batches(module: ModuleType) -> None:
    """``ProxyRouter.batches`` was None if ``reads`` held the reads in flight, as it now always does."""
    module.ProxyRouter.batches = None


def _default_failover_records(module: ModuleType) -> None:
    """``StaleWrites`` knew only the failovers that the node took part in, and left the inbound streams to its caller."""
    current = module.StaleWrites.__init__

    @_widens(current, optional=["recorded", "inbound"])
    def initialize(
        self: Any, keyspace: Any, replicator: Any, failover: Any, recorded: Any = None, inbound: Any = None, **named: Any
    ) -> None:
        if recorded is None:
            recorded = SimpleNamespace(records={}, past={}, outcomes=lambda sender, replicas: {}, holds_back=lambda node_id: False)
        if inbound is None:
            inbound = SimpleNamespace(by_node=defaultdict(SimpleNamespace))
        current(self, keyspace, replicator, failover, recorded, inbound, **named)

    module.StaleWrites.__init__ = initialize


def _adapt_sender(module: ModuleType) -> None:
    """``Sender(read=...)`` returned only the changes, and ``written`` the number of the last one in the queue."""
    current = module.Sender.__init__

    @_widens(current, optional=["batch", "progressed"], added=["written"])
    def initialize(self: Any, node_id: int, *, read: Any, written: Any = None, **named: Any) -> None:
        def read_unit(position: int) -> Any:
            last = written()
            if last <= position:
                return None
            return read(position).addCallback(lambda changes: (changes, changes[-1].number if changes else last))

        defaults = {"batch": module.REPLICATION_WINDOW_COUNT, "progressed": lambda: None}
        current(self, node_id, read=read if written is None else read_unit, **(defaults | named))

    module.Sender.__init__ = initialize


def _accept_bound_instance(module: ModuleType) -> None:
    """``CachedFunction(cache, bound)`` took a tuple with the instance of a bound method."""
    current = module.Wrapper.__init__

    def initialize(self: Any, cache: Any, bound: tuple[object, ...] = ()) -> None:
        current(self, cache)
        if bound:
            vars(self).update(vars(self._bind(*bound)))

    module.Wrapper.__init__ = initialize


class _WarningTimes(dict[str, float]):
    """By message, when it may be logged again. ``earliest`` applies to those that were not logged yet."""

    earliest = 0.0

    def get(self, message: str, default: object = None) -> float:
        return super().get(message, self.earliest)


def _add_next_warning(module: ModuleType) -> None:
    """``SharedState.next_warning_at`` was one time for all warnings."""

    def read(shared: Any) -> float:
        times = shared.recorder._next_at
        return float(max([getattr(times, "earliest", 0.0), *times.values()]))

    def assign(shared: Any, seconds: float) -> None:
        times = shared.recorder._next_at = _WarningTimes()
        times.earliest = seconds

    module.SharedState.next_warning_at = property(read, assign)


def _add_has_client(module: ModuleType) -> None:
    """``has_client`` found out whether a client of another worker is connected."""

    def has_client(self: Any, client_id: int, done: Callable[[bool, str], None]) -> None:
        request = [b"client", b"list", b"id", b"%d" % client_id]
        self.run(request, lambda replies, failure: done(any(b"id=" in each for each in replies), failure))

    (getattr(module, "Others", None) or module.OtherWorkers).has_client = has_client


def _add_needs_authenticator(module: ModuleType) -> None:
    """``Users.needs_authenticator`` checked the local password without logging the session in."""

    def needs_authenticator(self: Any, session: Any, request: list[bytes], name: bytes, password: bytes) -> bool:
        return bool(self.may_defer_login(session, request)) and self._local_account(name, password) is None

    module.Users.needs_authenticator = needs_authenticator


ADAPTERS: Final = {
    "caching.functions": _accept_bound_instance,
    "caching.transports": _add_next_warning,
    "changes.merge": declare_store_time,
    "cluster.fences.majority_fence": serving.adapt_majority_fence,
    "cluster.fences.stall_fence": serving.adapt_stall_fence,
    "core.contracts": add_contract_members,
    "limits": add_moved_limits,
    **dict.fromkeys(HOMES, take_assigned),
    "proxy.reads": _add_serve_near,
    "proxy.router": _add_batches,
    "replication.stream.feed": _add_holds,
    "replication.stream.replicator": _adapt_replicator,
    "replication.stream.unit_feed": _complete_recipients,
    "replication.sync.groups": _report_awaited_slots,
    "replication.sync.job": _accept_listed_slots,
    "replication._legacy.stale_writes": _default_failover_records,
    "replication.write_history": serving.adapt_write_history,
    "resp.acl.users": _add_needs_authenticator,
    "resp.client_writes": serving.adapt_client_writes,
    "resp.contracts": _add_has_client,
    "resp.table": _add_everywhere,
    "resp.wait.progress": serving.declare_has_failed,
    "roles.role": _accept_start_method,
    "roles.wiring.notifications": _set_notification_clocks,
    "roles.wiring.sharding": serving.adapt_sharding_wiring,
    "roles.workers.others": _add_has_client,
    "routing.forwarding": _add_send_batch,
    "routing.pending_batch": _add_batch_replies,
    "search.index": search.adapt_index,
    "search.query": search.add_candidates,
    "storage_tier.write_behind.backfill": _default_backfill_progress,
    "storage_tier.write_behind.sender": _adapt_sender,
}
"""By module, the function that adapts it when it has been loaded."""
