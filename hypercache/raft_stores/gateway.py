"""Submits client commands on raft stores to the Raft log.

The writes of one reactor iteration share one proposal, and its reads share one ReadIndex request.
"""

from functools import partial
from math import inf
from typing import TYPE_CHECKING, Any, Final, Protocol

from twisted.logger import Logger
from twisted.python.failure import Failure

from hypercache.errors import BusyError, MalformedMessageError, NotLeaderError, OutcomeUnknownError
from hypercache.limits import RAFT_APPEND_MAX_BYTES, RAFT_BLOB_MAX_BYTES, request_size
from hypercache.raft_stores._limits import (
    RAFT_COMMAND_MAX_BYTES,
    RAFT_EVICTION_BATCH_COUNT,
    RAFT_GATHER_AGAIN_SECONDS,
    RAFT_GATHER_BYTES,
    RAFT_GATHER_SECONDS,
)
from hypercache.raft_stores.batches import CURRENT_RULES, LEVEL_7_RULES, batch_entry, decode_answer, encode_unit
from hypercache.raft_stores.contention import Contention
from hypercache.raft_stores.evictions import count_evicted, eviction
from hypercache.raft_stores.read_barrier import ReadBarrier
from hypercache.raft_stores.read_sets import log_mark, written_by
from hypercache.raft_stores.reservations import Reservation, Reservations
from hypercache.releases import FEATURE_LEVEL, XSETID_CHECK_LEVEL
from hypercache.resp.state._command_memory import COMMAND_DOES_NOT_FIT, CommandMemory
from hypercache.values import BLOB
from hypercache.values.rdb import module_code

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Mapping, Sequence

    from twisted.internet.defer import Deferred
    from twisted.internet.interfaces import IReactorTime

    from hypercache.raft_stores.stores import RaftStores
    from hypercache.resp.table import Command
    from hypercache.serving import Verdict

_log = Logger()

NO_LEADER: Final = "CLUSTERDOWN no leader of the Raft group is known; try again"
BUSY: Final = "BUSY too much waits for the Raft log already; try again later"
UNKNOWN: Final = "UNKNOWN the write found no majority in time; it may or may not have happened"
_BROKEN: Final = "ERR internal error, see the node's log"

_Writer = tuple[int, "Callable[[Sequence[bytes] | str], None]"]
"""The number of replies that a writer expects, and its callback."""

_CURRENT_RULES: Final = encode_unit(*CURRENT_RULES)
_LEVEL_7_RULES: Final = encode_unit(*LEVEL_7_RULES)
_RULES_WRITER: Final[_Writer] = (0, lambda replies: None)


class Log(Protocol):
    """The part of `hypercache.raft_driver.driver.Consensus` that the gateway uses."""

    def propose(self, data: bytes, admit: Callable[[], Verdict] | None = None) -> Deferred[bytes]:
        """Propose an entry. The Deferred fires with its result. ``admit`` decides before each attempt whether it is made."""

    def read(self) -> Deferred[None]:
        """Fire when the applied state is safe for a linearizable read."""

    def turn(self) -> None:
        """Process the pending proposals and reads now: no more follow in this reactor iteration."""


class Gateway:
    """Proposes commands on raft stores to the log, and returns their replies.

    The log limits pending proposals (`BusyError`), and each connection has at most one batch of commands in flight. While many
    batches are in flight, a few small writes wait up to `RAFT_GATHER_SECONDS` for more. A proposal costs each member as much as 20
    writes within one, and clients that split into small groups would otherwise stay split.

    A proposal that writes to a store over its memory limit includes a matching eviction. Only one eviction per store is in flight,
    because a second could not know the remaining excess.

    ``decide`` is `hypercache.serving.Serving.decide_interrupted`. ``wall`` returns Unix seconds; by default reads expire no key.
    ``notify`` calls its argument once the clients of all nodes have the notifications of the applied entries.
    """

    def __init__(
        self,
        log: Log,
        stores: RaftStores,
        clock: IReactorTime,
        *,
        unsupported: Callable[[], Mapping[str, str]] = dict,
        feature_level: Callable[[], int] = lambda: FEATURE_LEVEL,
        read_refusal: Callable[[], str] = str,
        write_refusal: Callable[[], str] = str,
        decide: Callable[[float], Verdict] | None = None,
        wall: Callable[[], float] = float,
        notify: Callable[[Callable[[], None]], None] = lambda done: done(),
    ) -> None:
        self._log = log
        self._notify = notify
        # Returns the error reply for each feature that some member lacks: a member that cannot apply a write would diverge.
        self.unsupported = unsupported
        self._feature_level = feature_level
        self._read_refusal = read_refusal
        self.write_refusal = write_refusal  # returns the error for all writes; empty if writes are accepted
        self.memory = CommandMemory()  # replaced by that of the clients' commands in a process with a memory budget
        self._clock = clock
        self._decide = decide
        self._queued_at = 0.0  # when the first of the queued writes arrived
        self._read_barrier = ReadBarrier(log, clock, lambda now_ms: stores.due(now_ms) and not self.write_refusal(), wall)
        self._call: Any = None
        self._units: list[bytes] = []
        self._writers: list[_Writer] = []
        self._size = self._queued_batches = 0
        # The number of command batches in flight, and the timer that ends the wait for more writes.
        self._in_flight = 0
        self._gather_timer: Any = None
        self._readers: list[Callable[[str | None], None]] = []
        self._stores = stores
        # The number of queued commands per store, and the stores with an eviction in flight.
        self._counts: dict[int, int] = {}
        self._evicting: set[int] = set()
        self.contention = Contention(clock)
        stores.batch_applied.subscribe(self.contention.batch_applied)
        self._reservations = Reservations(clock)
        stores.reservation_applied.subscribe(self._reservations.applied)
        stores.open(lambda number: _StoreLog(self, number))

    def write(
        self, store: int, resp: int, requests: list[list[bytes]], done: Callable[[Sequence[bytes] | str], None], runs: int = 1
    ) -> None:
        """Queue commands to be applied in order, without interleaving (`hypercache.resp.contracts.StoreLog.write`)."""
        if self._reservations.active:
            keys = {key for request in requests for key in written_by(request)}
            self._reservations.wait(store, keys, partial(self._queue, store, resp, requests, done, runs, self._clock.seconds()))
        else:
            self._queue(store, resp, requests, done, runs)

    def reserve(self, store: int) -> Reservation | None:
        """Return a new reservation without keys; None if this node must not propose."""
        return None if self.write_refusal() else Reservation(self._reservations, store, self._queue, self._clock)

    def _queue(
        self,
        store: int,
        resp: int,
        requests: list[list[bytes]],
        done: Callable[[Sequence[bytes] | str], None],
        runs: int = 1,
        arrived_at: float = inf,
    ) -> None:
        unit = encode_unit(store, resp, requests)
        if self._size and self._size + len(unit) > RAFT_APPEND_MAX_BYTES:
            self._propose()
        if not self._units:
            self._queued_at = self._clock.seconds()
        if arrived_at < self._queued_at:
            self._queued_at = arrived_at
        self._units.append(unit)
        self._queued_batches += runs
        self._writers.append((len(requests), done))
        self._counts[store] = self._counts.get(store, 0) + len(requests)
        self._size += len(unit)
        if self._call is None:
            self._call = self._clock.callLater(0, self._flush)

    def read(self, done: Callable[[str | None], None]) -> None:
        """Call ``done`` later, with None once a read is linearizable, or with an error line."""
        self._readers.append(done)
        if self._call is None:
            self._call = self._clock.callLater(0, self._flush)

    def has_memory_for(self, number: int, entry: Command, request: list[bytes]) -> bool:
        """Return whether this node could apply a write. The other members have the same stores."""
        return entry.allocates is None or self.memory.admits_proposal(entry.allocates, self._stores.numbered(number), request)

    def has_writes(self) -> bool:
        """Return whether writes are waiting for the log, or may wait for a reservation."""
        return bool(self._units or self._in_flight or self._reservations.active)

    def is_busy(self) -> bool:
        """Return whether commands are waiting for the log."""
        return bool(self._units or self._in_flight or self._readers) or self._read_barrier.is_busy

    def recheck_reads(self) -> None:
        """Fail the reads that have waited since before this node was cut off, so that a proxy can send them to another node."""
        if self._decide is not None:
            self._read_barrier.abandon(self._decide, Failure(NotLeaderError(0)))

    def log_mark(self, expires_ms: int) -> bytes:
        """Return the log mark of a value as it is now."""
        return log_mark(self._stores.applied_index, expires_ms)

    def _flush(self) -> None:
        self._call = None
        if self._units:
            if self._should_propose:
                self._propose()
            elif self._gather_timer is None:
                self._gather_timer = self._clock.callLater(RAFT_GATHER_SECONDS, self._end_gathering)
        if self._readers:
            readers, self._readers = self._readers, []
            if refusal := self._read_refusal():
                _notify_all(refusal, readers)
            else:
                self._read_barrier.wait(partial(_end_reads, readers))
        self._log.turn()

    @property
    def _should_propose(self) -> bool:
        """Whether the queued writes justify a proposal, relative to those in flight."""
        return 2 * self._queued_batches >= self._in_flight or self._size >= RAFT_GATHER_BYTES

    def _end_gathering(self) -> None:
        self._gather_timer = None
        self._propose()
        self._log.turn()

    def _propose(self) -> None:
        units, self._units = self._units, []
        writers, self._writers = self._writers, []
        counts, self._counts = self._counts, {}
        runs, self._queued_batches, self._size = self._queued_batches, 0, 0
        self._in_flight += runs
        if self._gather_timer is not None:
            self._gather_timer.cancel()
            self._gather_timer = None
        evicted = self._evictions(counts)
        rules = _CURRENT_RULES if self._feature_level() >= XSETID_CHECK_LEVEL else _LEVEL_7_RULES
        units = [rules, *evicted.values(), *units]
        writers = [_RULES_WRITER, *((1, partial(count_evicted, self._stores.numbered(number))) for number in evicted), *writers]
        entry = batch_entry(units)
        result = (
            self._log.propose(entry) if self._decide is None else self._log.propose(entry, partial(self._decide, self._queued_at))
        )
        result.addBoth(self._on_result, runs, evicted, writers)

    def _evictions(self, counts: Mapping[int, int]) -> dict[int, bytes]:
        """Return, by store, the eviction unit to apply before this many commands."""
        evicted = {}
        for number, store in self._stores.over_bound():
            if number in counts and number not in self._evicting:
                # Up to two keys per incoming command, so that the existing excess shrinks too.
                unit = eviction(number, store, max(RAFT_EVICTION_BATCH_COUNT, 2 * counts[number]))
                if unit:
                    evicted[number] = unit
        self._evicting.update(evicted)
        return evicted

    def _on_result(self, result: bytes | Failure, count: int, evicted: Collection[int], writers: list[_Writer]) -> None:
        self._in_flight -= count
        self._evicting.difference_update(evicted)
        if self._gather_timer is not None and self._should_propose:
            # Wait briefly: the clients that get a reply now are likely to send their next write.
            self._gather_timer.reset(RAFT_GATHER_AGAIN_SECONDS)
        if isinstance(result, bytes):
            self._notify(partial(_deliver_replies, result, writers))
        else:
            _notify_all(refusal_line(result, UNKNOWN), [done for _, done in writers])


class _StoreLog:
    """One store's interface to the log (`hypercache.resp.contracts.StoreLog`)."""

    __slots__ = ("_gateway", "_number", "log_mark", "read")

    def __init__(self, gateway: Gateway, number: int) -> None:
        self._gateway = gateway
        self._number = number
        self.read = gateway.read
        self.log_mark = gateway.log_mark

    def refuses(self, entry: Command, request: list[bytes]) -> str | None:
        """Refuse commands that are too large for an entry or for the memory, and writes that other members may not support."""
        writes = "write" in entry.flags
        if writes and (refusal := self._gateway.write_refusal()):
            return refusal
        if request_size(request) > RAFT_COMMAND_MAX_BYTES and not _restores_blob(entry, request):
            return f"ERR a command on a store of level raft has at most {RAFT_COMMAND_MAX_BYTES} bytes"
        if writes and not entry.logged:
            if entry.built_in or entry.everywhere or entry.answers_later or entry.steps is not None:
                return f"ERR '{entry.name}' does not run on a store of level raft: it writes the whole store or defers its reply"
            return None
        if writes and not self._gateway.has_memory_for(self._number, entry, request):
            return COMMAND_DOES_NOT_FIT
        return entry.unsupported_error(request, self._gateway.unsupported())

    def write(self, resp: int, requests: list[list[bytes]], done: Callable[[Sequence[bytes] | str], None], runs: int = 1) -> None:
        self._gateway.write(self._number, resp, requests, done, runs)

    def reserve(self) -> Reservation | None:
        return self._gateway.reserve(self._number)

    def wait_for_retries(self, keys: Collection[bytes], start: Callable[[], None]) -> None:
        self._gateway.contention.wait_for_retries(self._number, keys, start)


def _restores_blob(entry: Command, request: list[bytes]) -> bool:
    """Return True for the RESTORE of a blob that is within its own limit. A backup may contain one."""
    is_blob = entry.name == "restore" and module_code(request[3]) == BLOB.code
    return is_blob and request_size(request) <= RAFT_BLOB_MAX_BYTES + RAFT_APPEND_MAX_BYTES


def _deliver_replies(result: bytes, writers: list[_Writer]) -> None:
    try:
        replies = decode_answer(result)
    except MalformedMessageError as exc:
        _log.error("{fault}", fault=exc)
        replies = []
    if [len(each) for each in replies] != [count for count, _ in writers]:
        _notify_all(_BROKEN, [done for _, done in writers])
        return
    for (_, done), unit in zip(writers, replies, strict=True):
        try:
            done(unit)
        except Exception:  # noqa: BLE001 - one connection's bug must not leave the others without replies
            _log.failure("cannot reply to a client")


def _end_reads(readers: list[Callable[[str | None], None]], failure: Failure | None) -> None:
    _notify_all(None if failure is None else refusal_line(failure, NO_LEADER), readers)


def refusal_line(failure: Failure, otherwise: str) -> str:
    """Return the error line for a failed proposal or read; ``otherwise`` if the outcome is unknown."""
    if failure.check(NotLeaderError):
        return NO_LEADER
    if failure.check(BusyError):
        return BUSY
    if not failure.check(OutcomeUnknownError):
        _log.failure("a proposal or a read failed", failure)
    return otherwise


def _notify_all(outcome: str | None, callbacks: Sequence[Callable[[Any], None]]) -> None:
    for done in callbacks:
        try:
            done(outcome)
        except Exception:  # noqa: BLE001 - one connection's bug must not leave the others without replies
            _log.failure("cannot reply to a client")
