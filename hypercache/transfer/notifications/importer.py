"""The steps of an import that follows notifications: the first copy, following, recovery, and the final check."""

import time
from collections import Counter
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, Final

from hypercache.client.servers import display_address
from hypercache.errors import TransferError
from hypercache.slots import SLOTS
from hypercache.transfer._guards import describe_server
from hypercache.transfer._limits import IMPORT_CONFIRM_SECONDS, IMPORT_MERGED_MAX_COUNT, IMPORT_STOP_SECONDS, TRANSFER_RETRY_SECONDS
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.compare import Comparison, Options
from hypercache.transfer.connection import Connection, ConnectionLostError
from hypercache.transfer.dataset import Dataset
from hypercache.transfer.left_out import report_server
from hypercache.transfer.notifications.activity import key_counts
from hypercache.transfer.notifications.copier import Copier, too_many_to_merge
from hypercache.transfer.notifications.primaries import Primaries, SlotsMovingError
from hypercache.transfer.notifications.subscription import EVENTS, TRACKING, NotificationsLostError
from hypercache.transfer.retry import attempts
from hypercache.transfer.source_checks import check_source
from hypercache.transfer.target import Target

if TYPE_CHECKING:
    from collections.abc import Callable, Generator, Iterator, Sequence

    from hypercache.client.servers import Address
    from hypercache.transfer.connection import Server
    from hypercache.transfer.notifications.subscription import DatabaseKey
    from hypercache.transfer.report import Report

_ROUND_COUNT: Final = 20_000
"""The number of keys that are copied between two polls of the source."""
_STOP_POLL_SECONDS: Final = 0.02
_FIRST_SUBSCRIPTION_SECONDS: Final = 3.0
_RECOVERIES_MAX_COUNT: Final = 10
"""How many comparisons in a row may be interrupted before the import fails. Changes of the source's slots do not count."""
_LISTED_MAX_COUNT: Final = 10
_KEY_MAX_CHARACTERS: Final = 80
_NAMES: Final = {TRACKING: "CLIENT TRACKING", EVENTS: "keyspace events"}


class NotificationImporter:
    """Copies a server's data, and then each key that changes. Call `close` when done.

    Args:
        kinds: the kinds of notification to try, in order.
        on_note: called when something happens that the operator should know. The report has these notes too.
    """

    def __init__(
        self,
        server: Server,
        target: Connection,
        report: Report,
        kinds: Sequence[str] = (TRACKING, EVENTS),
        on_note: Callable[[str], None] = lambda _: None,
    ) -> None:
        self._server = server
        self._report = report
        self._kinds = kinds
        self._on_note = on_note
        self._target = Target(target, report)
        self._copier = Copier(self._target, report)
        self._source = Primaries(server)
        self._addresses: list[Address] = []  # of all nodes of the source that were ever seen
        self._histories: dict[str, set[str]] = {}
        self._needs = "scan"  # the pass over all keys that is due: scan, comparison, or none if it is empty
        self._recoveries = 0
        self._listed: set[DatabaseKey] = set()
        self._is_stopping: Callable[[], bool] = lambda: False
        report.count_keys_once()

    def close(self) -> None:
        """Close the connections that this object has opened."""
        self._source.close()
        self._target.close()
        if self._target.merges and self._report.counts["keys"] and not self._report.advice:
            self._report.advice = "the next run is a new merge, which keeps the keys that the source has deleted meanwhile"

    def copy(self, *, merge: bool, refusal: str = "", replaces: bool = False) -> None:
        """Subscribe, and copy all keys. After an earlier run, copy those that differ. ``refusal`` says why PSYNC is not used."""
        with Connection(self._server) as first:
            check_source(first, self._target.connection, follows=True)
            self._addresses = [first.address]
        self._subscribe(_FIRST_SUBSCRIPTION_SECONDS)
        primaries = self._source.all
        for each in primaries:
            check_source(each.connection, self._target.connection, follows=True)
        self._report_servers()
        if merge and self._source.key_counts().total() > IMPORT_MERGED_MAX_COUNT:
            raise too_many_to_merge()
        kinds = " and ".join(sorted({_NAMES[each.subscription.kind] for each in primaries}))
        self._note(f"{refusal}, so the import follows {kinds}" if refusal else f"the import follows {kinds}")
        names = [*map(display_address, self._addresses), *(name for each in primaries for name in each.history)]
        ids = [name for each in primaries for name in each.history]
        source = describe_server(primaries[0].connection, self._source.key_counts().total(), ids)
        has_earlier_run = self._target.begin(names, merge=merge, replays=True, replaces=replaces, source=source) is not None
        self._target.empty_if_due()
        self._adopt()
        if has_earlier_run:
            self._compare_because("an earlier import of this source has ended")
        self._surviving(self._copy_all)

    def follow(self, on_lag: Callable[[int], None], is_stopping: Callable[[], bool]) -> None:
        """Copy changed keys until ``is_stopping``, and then the rest. ``on_lag`` is called with the number of stale keys."""
        self._is_stopping = is_stopping

        def run() -> None:
            self._copy_all()
            while not is_stopping():
                self._step(on_lag)
            self._finish(on_lag)

        self._surviving(run)
        infos = [each.activity.info for each in self._source.all]
        offsets = {each["master_replid"]: int(each.get("master_repl_offset", -1)) for each in infos if "master_replid" in each}
        verb = "in sync with" if self._target.finish(offsets) else "stopped following"
        self._report.notes += [f"{verb} {each.connection.name}" for each in self._source.all]

    def _report_servers(self) -> None:
        for each in self._source.all:
            with suppress(TransferError):
                report_server(each.connection, self._report, sends_snapshot=False)

    def _note(self, text: str) -> None:
        self._on_note(text)
        self._report.note(text)

    # Following

    def _step(self, on_lag: Callable[[int], None]) -> None:
        due = time.monotonic() + IMPORT_CONFIRM_SECONDS
        self._poll()
        on_lag(len(self._source.stale) + len(self._copier.budget))
        self._copy_stale()
        # The pause combines the changes of a key that is written often.
        while time.monotonic() < due and len(self._source.stale) < _ROUND_COUNT and not self._is_stopping():
            time.sleep(_STOP_POLL_SECONDS)

    def _poll(self) -> bool:
        """Check both sides, and wait for the notifications so far. Return whether the source was written since the last poll."""
        self._source.poll()
        if any(each.activity.has_stream_writes for each in self._source.all):
            self._copier.budget.add(self._copier.streams)
        self._target.retry(self._target.confirm)
        self._adopt()
        return any(each.activity.has_writes for each in self._source.all)

    def _copy_stale(self) -> None:
        copier, budget = self._copier, self._copier.budget
        keys = copier.resolve(self._source, self._source.stale.take(_ROUND_COUNT))
        held = budget.hold_back(keys, time.monotonic())
        for database, key in sorted(held - self._listed)[: _LISTED_MAX_COUNT - len(self._listed)]:
            self._listed.add((database, key))
            name = repr(key[:_KEY_MAX_CHARACTERS])[2:-1]
            self._note(f"the large key '{name}' in database {database} keeps changing, so it is copied less often")
        copier.copy(self._source, [key for key in keys if key not in held])
        began = time.monotonic()
        if due := budget.take(began):
            budget.charge(copier.copy(self._source, due), began)

    def _copy_rest(self) -> None:
        """Copy all keys that are stale now, whatever their size."""
        keys = self._copier.resolve(self._source, self._source.stale.take(len(self._source.stale)))
        self._copier.copy(self._source, list({*keys, *self._copier.budget.take_all()}))

    def _finish(self, on_lag: Callable[[int], None]) -> None:
        """Copy until a whole pass has seen no write. Only then is the copy that of one point in time."""
        for number, _ in enumerate(attempts(IMPORT_STOP_SECONDS)):
            if number == 1:
                self._on_note("the source is still being written; stop its writers")
            self._poll()
            most = self._polled_counts()
            self._copier.budget.add(self._copier.streams)
            self._copy_rest()
            self._copier.copy_functions(self._source)
            if self._poll() or not self._verify(most):
                continue
            # Keys may have expired or been evicted meanwhile.
            self._copy_rest()
            self._target.retry(self._target.confirm)
            on_lag(0)
            return
        raise TransferError(f"the source was still being written {IMPORT_STOP_SECONDS:.0f} s after the stop, so keys may differ")

    def _polled_counts(self) -> Counter[int]:
        return sum((key_counts(each.activity.info) for each in self._source.all), Counter())

    def _verify(self, most: Counter[int]) -> bool:
        """Compare all keys if changes may have been missed. Return False if the source was written meanwhile.

        Keys keep expiring, so each database must have between the source's current number of keys and ``most``, its earlier one.
        """
        ours, least = self._copier.key_counts(), self._polled_counts()
        doubts = [doubt for each in self._source.all if (doubt := each.activity.doubt())]
        if ours - most or least - ours:
            doubts.append("the numbers of keys differ")
        if not doubts:
            return True
        if ours - most:
            self._target.retry(lambda: self._target.guards.require_own_keys("the target has more keys than the source"))
        self._note(f"compared all keys, because {doubts[0]}")
        has_writes = False
        for keys in _rounds(self._unequal_keys()):
            self._copier.copy(self._source, keys)
            has_writes |= self._poll()
        if self._target.merges and not has_writes and self._copier.key_counts() - most:
            self._report.omit("the source has deleted keys without a notification, and a merge cannot find them")
        return not has_writes

    # Passes over all keys

    def _copy_all(self) -> None:
        """Run the pass that is due, if any. Stale keys are copied in between, so that they do not pile up."""
        if not self._needs:
            return
        is_scan, total = self._needs == "scan", self._source.key_counts().total()
        # If this pass is interrupted, the target may have keys.
        self._needs = "comparison"
        self._copier.copy_functions(self._source)
        for keys in _rounds(self._source.scan() if is_scan else self._unequal_keys()):
            self._copier.copy(self._source, keys, "keys" if is_scan else "keys copied again")
            if is_scan:
                self._report.progress("copying", min(total, self._report.counts["keys"]), total)
            self._poll()
            for _ in range(len(self._source.stale) // _ROUND_COUNT + 1):
                self._copy_stale()
        self._needs, self._recoveries = "", 0

    def _unequal_keys(self) -> Generator[list[DatabaseKey]]:
        """Yield the keys that differ. All streams do, because the comparison ignores their consumers and delivery counts."""
        self._target.retry(self._target.confirm)
        counts = self._source.key_counts()
        self._copier.databases.update(counts)
        with ExitStack() as resources:
            try:
                target = resources.enter_context(Connection(self._target.connection.server, self._target.connection.address))
                # The keys that have expired at the target must be deleted too.
                target.attempt("CLIENT", "IMPORT-SOURCE", "ON")
                sides = self._source.dataset(resources), Dataset(target, [target] * SLOTS)
                comparison = Comparison(*sides, Options(ttl_tolerance_seconds=0))
                for database, keys, done in comparison.unequal_keys(always="stream", finds_extra=not self._target.merges):
                    self._report.progress("comparing", min(done, counts.total()), counts.total())
                    yield [(database, key) for key in keys]
            except TransferError as error:
                raise NotificationsLostError(f"a comparison was interrupted: {error}") from None

    # Faults

    def _surviving(self, action: Callable[[], None]) -> None:
        """Call a function again after each fault, until it returns."""
        cause: TransferError | None = None
        while True:
            try:
                if cause is not None:
                    self._recover(cause)
                action()
                return
            except (NotificationsLostError, StartOverError) as error:
                cause = error
            except ConnectionLostError as error:
                if error.connection is self._target.connection:
                    raise
                cause = error

    def _recover(self, cause: TransferError) -> None:
        layout = self._source.layout
        if isinstance(cause, ConnectionLostError):
            # A frozen node would use up the time for all attempts.
            self._addresses.sort(key=lambda each: each == cause.connection.address)
        # The target keeps its keys for as long as the source is unreachable.
        self._subscribe(TRANSFER_RETRY_SECONDS)
        self._adopt()
        if isinstance(cause, StartOverError):
            self._target.start_over(cause)
            self._on_note(self._report.notes[-1])
            self._report_servers()
            self._copier.on_emptied()
            self._needs = "scan"
            return
        self._recoveries += layout == self._source.layout
        if self._recoveries > _RECOVERIES_MAX_COUNT:
            raise TransferError(f"{cause}; the import has already subscribed again {_RECOVERIES_MAX_COUNT} times in a row")
        self._compare_because(str(cause))

    def _compare_because(self, cause: str) -> None:
        if self._target.merges:
            raise self._target.guards.kept(f"{cause}, and a merge cannot find the missed changes")
        self._target.retry(lambda: self._target.guards.require_own_keys(cause, needs_source=True))
        self._note(f"compared all keys, because {cause}")
        self._needs = "comparison"

    def _subscribe(self, seconds: float) -> None:
        """Replace the subscriptions. A running import waits for a resharding for as long as it takes."""
        while True:
            for number, _ in enumerate(attempts(seconds)):
                self._source.close()
                self._source = Primaries(self._server)
                try:
                    self._source.subscribe(self._addresses[number % len(self._addresses)], self._kinds)
                    return
                except (NotificationsLostError, ConnectionLostError) as error:
                    failure = error
                finally:
                    self._addresses = list(dict.fromkeys([*self._addresses, *self._source.addresses]))
                self._report.progress(f"waiting for the source: {failure}", 0, 0)
            if not (isinstance(failure, SlotsMovingError) and self._histories) or self._is_stopping():
                raise TransferError(str(failure))

    def _adopt(self) -> None:
        """Record whose data is copied. Raises TransferError if the source has restarted, so that the target keeps its keys."""
        histories = {each.slots: each.history for each in self._source.all if each.history}
        # A primary that has given away its slots may be gone, but its keys are not.
        next(iter(histories.values()), set()).update(*(ids for slots, ids in self._histories.items() if slots not in histories))
        self._target.guards.count_source(self._polled_counts().total())
        self._target.adopt(histories)
        self._target.record({})
        self._histories = histories


def _rounds(batches: Iterator[list[DatabaseKey]]) -> Iterator[list[DatabaseKey]]:
    """Join batches until there are enough keys for a round, or a poll is due."""
    keys: list[DatabaseKey] = []
    due = time.monotonic() + IMPORT_CONFIRM_SECONDS
    for batch in batches:
        keys += batch
        if len(keys) >= _ROUND_COUNT or time.monotonic() >= due:
            yield keys
            keys, due = [], time.monotonic() + IMPORT_CONFIRM_SECONDS
    yield keys
