"""Sends one source node's units to one standby.

Units are numbered within a *session*, and the standby applies none after a gap. Any failure ends the session. The first changes of
the next one include all keys that were not acknowledged, so the standby never has a transaction without the earlier ones.

A unit is sent when its writes are committed. If they are given up, the session ends.
"""

from collections import deque
from contextlib import contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace
from twisted.internet.defer import CancelledError, Deferred, ensureDeferred
from twisted.internet.task import deferLater
from twisted.logger import Logger

from hypercache import limits
from hypercache._tasks import Task, WorkQueue, scheduler_of
from hypercache.backoff import Backoff
from hypercache.changes._encoding_steps import encoding_steps
from hypercache.cluster_state.remotes import covered_stores, needs_one_primary, store_identity
from hypercache.errors import RemoteError
from hypercache.remote import _limits
from hypercache.remote._buffers import Buffers
from hypercache.remote.connection import ignore
from hypercache.remote.messages import Receipt, Summary, Unit
from hypercache.remote.source.copied_store import CopiedStore, Sent
from hypercache.remote.source.encoder import complete
from hypercache.replication.commit_wait import await_commit
from hypercache.resp.remotes import FULL, HELD, OFFLINE
from hypercache.store._frozen_record import frozen_among

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterator

    from twisted.python.failure import Failure

    from hypercache.cluster_state.state import Remote
    from hypercache.config import ReplicationSettings
    from hypercache.external_replicas.outbound.feed import Scripts
    from hypercache.remote.channel import Channel
    from hypercache.remote.connection import Connection
    from hypercache.remote.local_cluster import LocalCluster
    from hypercache.remote.messages import Incarnation, Section
    from hypercache.store import Store

_log = Logger()
_SILENT: Final = "the standby does not respond"


class _InFlight(msgspec.Struct, eq=False):
    """A unit that the standby has not acknowledged, or whose predecessors it has not."""

    sections: dict[CopiedStore, Sent]
    cut_ms: int
    is_complete: bool  # whether the standby then has all writes before `cut_ms`
    size: int = 0
    result: Deferred[Any] | None = None  # None until it is sent
    receipt: Receipt | None = None

    @property
    def has_query(self) -> bool:
        """Whether it is part of a comparison."""
        return any(each.queried for each in self.sections.values())


class Sender:
    """Runs from `start` to `stop`, within one epoch.

    Args:
        sessions: yields numbers that increase for as long as the node runs.
        expired_early: returns why nothing may be sent, if keys have expired at a time that is still to come.
    """

    def __init__(
        self,
        remote: Remote,
        cluster: LocalCluster,
        connection: Connection,
        scripts: Scripts,
        settings: ReplicationSettings,
        sessions: Iterator[int],
        expired_early: Callable[[Remote], str] = lambda _: "",
    ) -> None:
        self.remote = remote
        self._cluster = cluster
        self._clock = cluster.clock
        self._connection = connection
        self._scripts = scripts
        self._settings = settings
        self._sessions = sessions
        self._expired_early = expired_early
        self._stores: dict[str, CopiedStore] = {}
        self._ring_version = 0
        self._task: Deferred[None] | None = None
        self._slices = Task(scheduler_of(self._clock), "standby", self._run_slice)
        self._channel: Channel | None = None  # None between sessions
        self._ended: Deferred[None] = Deferred()
        self._session = self._number = self._failures = 0
        self._in_flight: deque[_InFlight] = deque()
        self._unsent: _InFlight | None = None  # the last unit that was cut, until it is committed and encoded
        self._encoder = WorkQueue(scheduler_of(self._clock), "standby", rest=_limits.REMOTE_STEP_PAUSE_MIN_SECONDS)
        self._in_flight_bytes = 0
        self._requeued_bytes = 0  # those that were in flight when the last session ended
        self._incarnation: Incarnation | None = None
        self._error: RemoteError | None = None  # why the last session ended, until the standby accepts data again
        self._logged_state = ""
        self._was_skewed = False  # keys have then expired early in one cluster
        self._failing_since = self._sent_at = self._next_cut_at = self._repair_at = 0.0
        self._next_copy_at = self._next_findings_at = 0.0  # the ends of the pauses that leave time for the clients
        self._complete_ms = 0
        self._is_void = False  # `Summary.is_void`
        self._latest_cut_ms = 0  # of any acknowledged unit

    def start(self, equal_stores: Container[str] = ()) -> None:
        """Start to record and to send. The standby has the same data in ``equal_stores`` now."""
        self.follow(self.remote, equal_stores)
        self._task = ensureDeferred(self._run())
        self._task.addErrback(ignore, CancelledError)

    def stop(self) -> None:
        """Stop recording and sending."""
        if self._task is not None:
            self._task.cancel()
        self._end_session()
        self._connection.close()
        for each in self._stores.values():
            each.detach()
        self._slices.cancel()

    # Events of the node

    def follow(self, remote: Remote, equal_stores: Container[str] = ()) -> None:
        """Follow a change of the cluster state. It must be called before commands run under a new ring."""
        cluster, state, version = self._cluster, self._cluster.state(), self._cluster.ring.view.version
        identities = {name: store_identity(state, name) for name in covered_stores(state, remote, cluster.keyspace.databases)}
        is_moved = version != self._ring_version or identities != {name: each.identity for name, each in self._stores.items()}
        if is_moved or remote.addresses != self.remote.addresses:
            self._end_session()
        self.remote = remote
        if is_moved:
            self._follow_slots(identities, equal_stores, has_gap=version > self._ring_version + 1)
            self._ring_version, self._complete_ms, self._repair_at = version, 0, 0.0
        for name, each in self._stores.items():
            each.is_whole = needs_one_primary(state, name)
        self._slices.schedule(0)

    def _follow_slots(self, identities: dict[str, int], equal_stores: Container[str], *, has_gap: bool) -> None:
        placement, changed = self._cluster.placement, partial(self._slices.schedule, limits.FEED_INTERVAL_SECONDS)
        for name in [name for name, each in self._stores.items() if identities.get(name) != each.identity]:
            self._stores.pop(name).detach()
        for name, identity in identities.items():
            if name not in self._stores:
                self._stores[name] = CopiedStore(name, identity, placement, changed, self._clock.seconds, self._settings.outbox)
                if name in placement.keyspace.stores:
                    self._stores[name].attach(placement.keyspace.stores[name])
            elif has_gap:
                # The slots may have had another primary in between.
                self._stores[name].reset()
            self._stores[name].assign(placement.assigned(name) if placement.is_in_sync else 0, are_equal=name in equal_stores)

    def store_created(self, store: Store) -> None:
        """Follow a numbered store from its first use."""
        if store.name in self._stores:
            self._stores[store.name].attach(store)

    # Reports

    @property
    def _unacknowledged(self) -> list[_InFlight]:
        return [*self._in_flight] if self._unsent is None else [*self._in_flight, self._unsent]

    @property
    def slot_count(self) -> int:
        """The number of this node's slots, summed over the stores."""
        return sum(each.slots.assigned.bit_count() for each in self._stores.values())

    def summary(self) -> Summary:
        """Return this node's progress."""
        summary, now = Summary(self.remote.epoch), self._clock.seconds()
        if not self.slot_count:
            summary.complete_ms = self._cluster.now_ms()
            return summary
        if self._channel is not None and self._channel.link.silence(now) > _limits.REMOTE_OFFLINE_SECONDS:
            summary.state, summary.reason = OFFLINE, _SILENT
        elif self._error is not None and self._is_failing():
            summary.state, summary.reason = self._error.state, str(self._error)
        for name, store in self._stores.items():
            if progress := store.progress([each.sections[store] for each in self._unacknowledged if store in each.sections]):
                summary.stores[name] = progress
        if self._incarnation is not None:
            summary.standby_losses, summary.is_void = self._incarnation.losses, self._is_void
        if self._channel is not None and summary.state != OFFLINE:
            # Only a running session shows that the standby still has what it has acknowledged.
            summary.complete_ms = self._complete_ms
        return summary

    # Sessions

    async def _run(self) -> None:
        while True:
            await deferLater(self._clock, self._retry_delay() if self._failures else 0)
            if not (self.slot_count and self._cluster.is_current):
                await deferLater(self._clock, _limits.REMOTE_IDLE_SECONDS)
                continue
            began = self._clock.seconds()
            try:
                await self._run_session()
            except RemoteError as error:
                # An attempt to connect can take seconds, but a session that ends has worked until now.
                self._note_failure(error, self._clock.seconds() if self._number > 1 else began)
            except CancelledError:
                raise
            except Exception as error:  # noqa: BLE001 - nothing else would start the next session
                self._note_failure(self._log_unexpected(error), began)

    def _retry_delay(self) -> float:
        limit = _limits.REMOTE_RETRY_MAX_SECONDS
        if self._error is not None and self._error.state == FULL:
            seconds = self._requeued_bytes / _limits.REMOTE_FULL_BYTES_PER_SECOND
            limit = max(limit, min(seconds, _limits.REMOTE_FULL_RETRY_MAX_SECONDS))
        return Backoff(_limits.REMOTE_RETRY_FIRST_SECONDS, limit).delay(self._failures - 1)

    def _note_failure(self, error: RemoteError, since: float) -> None:
        if self._error is None:
            self._failing_since = since
        self._error, self._failures = error, self._failures + 1
        if self._is_failing() and error.state != self._logged_state:
            self._logged_state = error.state
            _log.warn("remote {name} is {state}: {reason}", name=self.remote.name, state=error.state, reason=str(error))
        if error.state == OFFLINE and self._failures % _limits.REMOTE_ATTEMPTS_COUNT == 0:
            # That node may be cut off from its cluster.
            self._connection.close()

    def _note_success(self) -> None:
        if self._logged_state:
            _log.info("remote {name} accepts changes again", name=self.remote.name)
        self._error, self._failures, self._logged_state = None, 0, ""

    def _is_failing(self) -> bool:
        """Return True if sessions fail for a lasting reason. Each ring change ends one."""
        error, now = self._error, self._clock.seconds()
        return error is not None and (error.state != OFFLINE or now > self._failing_since + _limits.REMOTE_OFFLINE_SECONDS)

    async def _run_session(self) -> None:
        self._session, self._number = next(self._sessions), 0
        channel = await self._connection.open(self.remote)
        unit = replace(self._next_unit([], self._cluster.now_ms()), checkpoint=self.remote.checkpoint, known=self._incarnation)
        receipt = await self._connection.ask(self.remote, unit, _limits.REMOTE_DIAL_SECONDS, _SILENT)
        self._check_clock(unit.cut_ms, receipt)
        self._check_expiry()
        self._meet(receipt.incarnation)
        self._channel, self._ended = channel, Deferred()
        self._slices.schedule(0)
        await self._ended

    def _meet(self, now: Incarnation) -> None:
        """Compare again if the standby may have lost what it has acknowledged."""
        then, self._incarnation = self._incarnation, now
        if self._was_skewed or (then is None and self.remote.peer_losses not in (None, now.losses)):
            lost = list(self._stores)
        else:
            lost = [] if then is None else now.stores_lost_since(then, self._stores)
        if lost:
            self._complete_ms, self._was_skewed, self._is_void = 0, False, True
        for name in lost:
            self._stores[name].reset()
        if len(lost) < len(self._stores) and (then is None or now.ring_version != then.ring_version):
            self._repair_at = 0.0

    def _check_clock(self, sent_ms: int, receipt: Receipt) -> None:
        self._note_time(receipt.now_ms)
        skew_ms = max(sent_ms - receipt.now_ms, receipt.now_ms - self._cluster.now_ms())
        if skew_ms > self._settings.clock_skew_max * 1000:
            self._was_skewed = True
            raise RemoteError("the clocks of the clusters differ by more than replication.clock_skew_max; correct them", HELD)
        self._latest_cut_ms = max(self._latest_cut_ms, sent_ms)

    def _check_expiry(self) -> None:
        if reason := self._expired_early(self.remote):
            raise RemoteError(reason, HELD)

    def _note_time(self, now_ms: int) -> None:
        """Compare again if a clock of either cluster has stepped back so far that the times of earlier cuts are void."""
        if self._latest_cut_ms - now_ms > self._settings.clock_skew_max * 1000:
            self._latest_cut_ms = self._complete_ms = 0
            self._end_session()
            for each in self._stores.values():
                each.clock_stepped_back()

    def _end_session(self, error: RemoteError | None = None) -> None:
        if self._channel is None:
            return
        in_flight, self._channel, self._unsent = self._unacknowledged, None, None
        self._in_flight.clear()
        self._requeued_bytes, self._in_flight_bytes = self._in_flight_bytes, 0
        for unit in in_flight:
            if unit.result is not None:
                unit.result.cancel()
            for store, sent in unit.sections.items():
                store.requeue(sent)
        if error is not None and error.state == FULL:
            copied = (store for unit in in_flight for store, sent in unit.sections.items() if sent.copied or sent.is_partial)
            self._copy_last(next(copied, None))
        if not self._ended.called:
            self._ended.errback(error) if error is not None else self._ended.callback(None)

    def _copy_last(self, store: CopiedStore | None) -> None:
        """Let the other stores go before one whose copy did not fit. The source may have evicted their keys for it."""
        if store is not None and any(each.has_copying for each in self._stores.values() if each is not store):
            store.put_off()
            self._stores[store.name] = self._stores.pop(store.name)

    # Units

    def _run_slice(self) -> None:
        # A planned promotion waits for the next unit.
        self._slices.schedule(limits.FEED_INTERVAL_SECONDS if self.remote.stop_token else _limits.REMOTE_IDLE_SECONDS)
        if self._scripts.suspended:
            self._slices.schedule(limits.FEED_INTERVAL_SECONDS)
            self._send_if_idle()
            return
        with self._ending_session_on_error():
            self._cluster.keyspace.advance(self._cluster.now_ms())
            self._process_receipts()
            self._work()

    @contextmanager
    def _ending_session_on_error(self) -> Iterator[None]:
        try:
            yield
        except RemoteError as error:
            self._end_session(error)
        except Exception as error:  # noqa: BLE001 - plug-in types encode their own values
            self._end_session(self._log_unexpected(error))
            for each in self._stores.values():
                each.reset()

    def _log_unexpected(self, error: Exception) -> RemoteError:
        _log.failure("cannot send changes to remote {name}", name=self.remote.name)
        return RemoteError(f"a source node has logged an unexpected {type(error).__name__}")

    def _work(self) -> None:
        self._note_time(self._cluster.now_ms())
        channel, now, stores = self._channel, self._clock.seconds(), self._stores.values()
        for each in stores:
            each.collect()
        if channel is None:
            return
        self._check_expiry()
        if channel.link.silence(now) > _limits.REMOTE_SILENCE_SECONDS:
            self._connection.close()
            raise RemoteError(_SILENT)
        if now >= self._repair_at:
            self._repair_at = now + _limits.REMOTE_REPAIR_SECONDS
            for each in stores:
                each.slots.repair()
        if channel.is_busy or self._unsent is not None or now < self._next_cut_at:
            self._slices.schedule(limits.FEED_INTERVAL_SECONDS)
        elif self._in_flight_bytes < _limits.REMOTE_WINDOW_BYTES and self._cluster.is_current:
            self._cut(now)
        self._send_if_idle()

    def _cut(self, now: float) -> None:
        """Send all changes so far, and one step of copying."""
        stores = self._stores.values()
        sizes = [size for each in stores for size in each.backlog_sizes(now - _limits.REMOTE_IDLE_SECONDS)]
        if sum(sizes) - max(sizes, default=0) > limits.REMOTE_ATOMIC_BYTES:
            for each in stores:
                each.put_off()
        queries = sum(unit.has_query for unit in self._in_flight)
        has_room = 2 * self._in_flight_bytes < _limits.REMOTE_WINDOW_BYTES and queries < _limits.REMOTE_QUERIES_MAX_COUNT
        may_copy = has_room and now >= self._next_copy_at
        sections, sent_by_store, has_copied = [], {}, False
        for each in stores:
            copies = may_copy and not has_copied and each.has_copying
            if (copies or each.has_changes) and (cut := each.cut(may_copy=copies)):
                sections.append(cut[0])
                sent_by_store[each] = cut[1]
                size = sum(map(len, cut[0].batches)) + sum(len(large.data) for large in cut[0].large)
                has_copied = has_copied or (copies and (cut[1].queried is not None or size > limits.KIB))
        if sections or self._is_idle():
            unit = _InFlight(sent_by_store, self._cluster.now_ms(), is_complete=not any(each.slots.syncing for each in stores))
            self._unsent, existing = unit, self._cluster.keyspace.stores
            read = [existing[each.name] for each in sent_by_store if each.name in existing]
            if not await_commit(read, partial(self._on_commit, unit, sections)):
                self._encode(unit, sections)
            self._cluster.placement.dispatch_changes()
        if has_copied:
            self._pause_copying(now)
        if has_copied or (now < self._next_copy_at and any(each.has_copying for each in stores)):
            self._schedule_copying()

    def _on_commit(self, unit: _InFlight, sections: list[Section], is_committed: bool) -> None:
        if unit is self._unsent and is_committed:
            with self._ending_session_on_error():
                self._encode(unit, sections)
        elif unit is self._unsent:
            self._end_session()

    def _encode(self, unit: _InFlight, sections: list[Section]) -> None:
        """Send a unit once its large values are encoded."""
        if frozen := frozen_among(large.data for section in sections for large in section.large):
            self._encoder.add(encoding_steps(frozen), partial(self._on_encoded, unit, sections))
        else:
            self._send(unit, sections)

    def _on_encoded(self, unit: _InFlight, sections: list[Section]) -> None:
        if unit is self._unsent:
            with self._ending_session_on_error():
                self._send(unit, sections)

    def _pause_copying(self, began: float) -> None:
        """Leave most of the event loop's time to the clients, after work on a copy or a comparison."""
        now = self._clock.seconds()
        pause = max(_limits.REMOTE_STEP_PAUSE_MIN_SECONDS, _limits.REMOTE_STEP_PAUSE_FACTOR * (now - began))
        self._next_copy_at = min(max(now, self._next_copy_at) + pause, now + _limits.REMOTE_STEP_PAUSE_MAX_SECONDS)

    def _schedule_copying(self) -> None:
        self._slices.schedule(max(_limits.REMOTE_STEP_PAUSE_MIN_SECONDS, self._next_copy_at - self._clock.seconds()))

    def _is_idle(self) -> bool:
        return bool(self.remote.stop_token) or self._clock.seconds() >= self._sent_at + _limits.REMOTE_IDLE_SECONDS / 2

    def _send_if_idle(self) -> None:
        """Send an empty unit. Its receipt shows that the link works, and that the standby's ring is the same."""
        channel = self._channel
        if channel is not None and not channel.is_busy and self._clock.seconds() >= self._sent_at + _limits.REMOTE_IDLE_SECONDS:
            self._send(_InFlight({}, self._cluster.now_ms(), is_complete=False), [])

    def _next_unit(self, sections: list[Section], cut_ms: int, *, is_partial: bool = False) -> Unit:
        self._number, self._sent_at = self._number + 1, self._clock.seconds()
        remote, own_id = self.remote, self._cluster.ring.own_id
        return Unit(
            remote.pair_id, remote.epoch, own_id, self._ring_version, self._session, self._number, cut_ms, sections, is_partial
        )

    def _send(self, in_flight: _InFlight, sections: list[Section]) -> None:
        assert self._channel is not None, "a session is running"
        for store, section in zip(in_flight.sections, sections, strict=True):
            store.sent_bytes += complete(section)
        if resent_bytes := sum(each.encoder.take_resent_bytes() for each in in_flight.sections):
            self._next_cut_at = self._clock.seconds() + resent_bytes / limits.FEED_RESEND_BYTES_PER_SECOND
        unit = self._next_unit(sections, in_flight.cut_ms, is_partial=any(each.is_partial for each in in_flight.sections.values()))
        has_large = any(len(each.data) >= limits.MIB for section in sections for each in section.large)
        data = Buffers(unit) if has_large else msgspec.msgpack.encode(unit)
        in_flight.size, in_flight.result = len(data), self._channel.request(data)
        self._in_flight.append(in_flight)
        if in_flight is self._unsent:
            self._unsent = None
        self._in_flight_bytes += len(data)
        in_flight.result.addCallbacks(partial(self._on_receipt, in_flight), self._on_failure)

    def _on_failure(self, failure: Failure) -> None:
        if isinstance(failure.value, RemoteError):
            self._end_session(failure.value)
        else:
            failure.trap(CancelledError)

    def _on_receipt(self, unit: _InFlight, receipt: Receipt) -> None:
        with self._ending_session_on_error():
            self._check_clock(unit.cut_ms, receipt)
            unit.receipt = receipt
            if not self._scripts.suspended:
                self._process_receipts()
        if any(each.has_changes for each in unit.sections):
            self._slices.schedule(limits.FEED_INTERVAL_SECONDS)
        if any(each.has_copying for each in self._stores.values()):
            self._schedule_copying()

    def _process_receipts(self) -> None:
        while self._in_flight and (receipt := self._in_flight[0].receipt) is not None:
            began, has_findings = self._clock.seconds(), self._in_flight[0].has_query
            if has_findings and began < self._next_findings_at:
                # The receipts of a whole window of queries can arrive together.
                self._slices.schedule(_limits.REMOTE_STEP_PAUSE_MIN_SECONDS)
                return
            unit = self._in_flight.popleft()
            self._in_flight_bytes -= unit.size
            for store, sent in unit.sections.items():
                if not store.acknowledge(sent, [each for each in receipt.findings if each.store == store.name]):
                    self._cluster.placement.dispatch_changes()
                    for each in (unit, *self._unacknowledged):
                        each.is_complete = False
            if has_findings:
                self._pause_copying(began)
                self._next_findings_at = self._clock.seconds() + _limits.REMOTE_STEP_PAUSE_MIN_SECONDS
            if unit.is_complete:
                # A write can follow in the same millisecond.
                self._complete_ms, self._is_void = unit.cut_ms - 1, False
            if unit.is_complete or any(sent.keys for sent in unit.sections.values()) or not self._is_refused():
                self._note_success()

    def _is_refused(self) -> bool:
        """Return True if a standby that acknowledges empty units may still refuse records."""
        return any(each.has_changes for each in self._stores.values()) or any(each.sections for each in self._unacknowledged)
