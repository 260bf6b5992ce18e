"""One member of a PySyncObj group with a replicated dictionary. The leader puts values on request.

Run as ``python -m benchmarks.pysyncobj_peer FILE WAY OWN OTHER OTHER``, with the log file, one of `WAYS`, and the three addresses.
The load is generated in the leader's process, so PySyncObj has no client network cost.

PySyncObj writes its log through a memory map and never syncs it, so a power failure loses confirmed writes. The durable
configurations add the syncs that Raft requires and the other systems perform: followers sync before acknowledging entries, and the
leader before counting itself, once per batch. Votes are not synced.
"""

import select
import sys
import time
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import pysyncobj.syncobj
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf
from pysyncobj.batteries import ReplDict
from pysyncobj.journal import FileJournal
from pysyncobj.transport import TCPTransport

from benchmarks.asking import Took, say
from benchmarks.dialects import KEYS_COUNT, VALUE
from benchmarks.pysyncobj_group import WAYS, Answer, Order

if TYPE_CHECKING:
    from collections.abc import Callable

_TICK_SECONDS = 0.001


class Way(msgspec.Struct, frozen=True):
    """A PySyncObj configuration.

    Attributes:
        durable: whether the log is synced.
        together: whether entries are batched per period instead of sent immediately.
        period_seconds: the heartbeat interval.
    """

    durable: bool
    together: bool
    period_seconds: float


_WAYS = dict(
    zip(WAYS, (Way(False, False, 0.01), Way(False, True, 0.001), Way(True, False, 0.01), Way(True, True, 0.001)), strict=True)
)
"""The periods are the fastest of those tried."""


class _SyncedJournal(FileJournal):
    """A log that can be synced."""

    _unsynced = False

    def add(self, *entry: object) -> None:
        super().add(*entry)
        self._unsynced = True

    def sync(self) -> None:
        """Sync what was added."""
        if self._unsynced:
            self.flush()
            self._unsynced = False


class _SyncingTransport(TCPTransport):
    """Syncs the log before acknowledging entries."""

    journal: _SyncedJournal

    def send(self, node: object, message: dict[str, object]) -> bool:
        if message["type"] == "next_node_idx":
            self.journal.sync()
        return bool(super().send(node, message))


class _Putting:
    """Drives PySyncObj's ticks and generates the load."""

    def __init__(self, group: SyncObj, shared: ReplDict, sync: Callable[[], None]) -> None:
        self._group = group
        self._sync = sync
        self._shared = shared
        self._count = 0
        self._under_way = 0
        self._until = 0.0

    def turn(self) -> None:
        """Run one tick. Sync first, because the tick begins by counting replicas, including this process."""
        self._sync()
        self._group.doTick(_TICK_SECONDS)

    def obey(self, order: Order) -> Answer:
        """Put values for the requested duration."""
        leads = bool(order.seconds) and self._group._isLeader()
        started, started_cpu = time.perf_counter(), time.process_time()
        self._count, self._until = 0, started + order.seconds
        if leads:
            for _ in range(order.in_flight):
                self._put()
            while self._under_way:
                self.turn()
        took = Took(time.perf_counter() - started, time.process_time() - started_cpu)
        return Answer(self._count, took, leads or self._group._isLeader())

    def _put(self) -> None:
        self._under_way += 1
        self._shared.set(f"key:{self._count % KEYS_COUNT:012}", VALUE, callback=self._done)

    def _done(self, result: object, error: int) -> None:
        self._under_way -= 1
        if error != FAIL_REASON.SUCCESS:
            raise SystemExit(f"PySyncObj refused a command: {error}")
        self._count += 1
        if time.perf_counter() < self._until:
            self._put()


def _putting(file: str, way: Way, own: str, others: list[str]) -> _Putting:
    shared = ReplDict()
    settings = SyncObjConf(
        autoTick=False,
        journalFile=file,
        fullDumpFile=str(Path(file).with_suffix(".dump")),
        appendEntriesUseBatch=way.together,
        appendEntriesPeriod=way.period_seconds,
        raftMinTimeout=1.0,
        raftMaxTimeout=2.0,
    )
    if not way.durable:
        return _Putting(SyncObj(own, others, settings, consumers=[shared]), shared, lambda: None)
    journal = _SyncingTransport.journal = _SyncedJournal(file)
    pysyncobj.syncobj.createJournal = lambda file: journal
    group = SyncObj(own, others, settings, consumers=[shared], transportClass=_SyncingTransport)
    return _Putting(group, shared, journal.sync)


def main() -> None:
    """Run until killed."""
    file, way, own, *others = sys.argv[1:]
    putting = _putting(file, _WAYS[way], own, others)
    say("ready")
    while True:
        putting.turn()
        if select.select([sys.stdin], [], [], 0)[0]:
            line = sys.stdin.readline()
            if not line:
                return
            say(msgspec.json.encode(putting.obey(msgspec.json.decode(line, type=Order))).decode())


if __name__ == "__main__":
    main()
