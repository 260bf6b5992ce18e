"""Counts six kinds of wrong results in what clients have seen. It uses nothing that a server reports about itself.

An attempt has an *unknown outcome* if it was sent and got no reply, or an error that is no refusal. That includes each attempt
after which the library has sent the command again. Such an attempt may have taken effect at any later time, or never. A result
counts as *certain* only if no such attempt explains it, and as *uncertain* otherwise.
"""

from bisect import bisect_left
from collections import Counter, defaultdict
from enum import Enum, auto
from itertools import accumulate, pairwise
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence


class Kind(Enum):
    """What an operation does, and what its value is."""

    CREATE = auto()  # sets a key that no other operation sets
    DELETE = auto()  # deletes such a key
    FIND = auto()  # looks for such a key after the last fault; the value is 1 if it exists
    WRITE = auto()  # sets a register to the value. A register has one writer, whose values increase from 1
    READ = auto()  # reads a register; the value is 0 if it does not exist
    LOCK = auto()  # tries to take a lock that never expires and is never released; the value is 1 if it was granted
    PUSH = auto()  # adds the job with the value as its id
    POP = auto()  # takes a job, or finds it in the queue after the last fault; the value is 0 if there is none


class Operation(NamedTuple):
    """One call of a client. The times are monotonic seconds."""

    client: int
    kind: Kind
    key: str
    value: int
    began: float
    ended: float
    is_acknowledged: bool = True  # whether the call has returned a result
    sends: int = 1  # how often the library has sent the command, without an attempt that was refused

    @property
    def unknown_attempts(self) -> int:
        """The number of attempts with an unknown outcome."""
        return self.sends - self.is_acknowledged


class Count(NamedTuple):
    """The wrong results of one kind, and the number of results that were checked."""

    certain: int
    uncertain: int
    checked: int


def _acknowledged(history: Sequence[Operation], *kinds: Kind) -> list[Operation]:
    return [each for each in history if each.kind in kinds and each.is_acknowledged]


def _with_unknown_outcome(history: Sequence[Operation], kind: Kind) -> list[Operation]:
    return [each for each in history if each.kind is kind and each.unknown_attempts]


def _found(history: Sequence[Operation]) -> dict[str, int]:
    return {each.key: each.value for each in _acknowledged(history, Kind.FIND)}


def lost_writes(history: Sequence[Operation]) -> Count:
    """Count the keys that are missing at the end, although their write was acknowledged and no deletion was sent."""
    deleted = {each.key for each in history if each.kind is Kind.DELETE and each.sends}
    kept, found = [each.key for each in _acknowledged(history, Kind.CREATE) if each.key not in deleted], _found(history)
    return Count(sum(not found[key] for key in kept), 0, len(kept))


def stale_reads(history: Sequence[Operation]) -> Count:
    """Count the reads of an older value than one that was acknowledged or read before they began."""
    seen: dict[str, list[Operation]] = defaultdict(list)
    for each in sorted(_acknowledged(history, Kind.WRITE, Kind.READ), key=lambda each: each.ended):
        seen[each.key].append(each)
    latest = {key: [0, *accumulate((each.value for each in some), max)] for key, some in seen.items()}
    reads = _acknowledged(history, Kind.READ)
    stale = [
        read
        for read in reads
        if read.value < latest[read.key][bisect_left(seen[read.key], read.began, key=lambda each: each.ended)]
    ]
    late = {(each.key, each.value) for each in _with_unknown_outcome(history, Kind.WRITE)}
    uncertain = sum((read.key, read.value) in late for read in stale)
    return Count(len(stale) - uncertain, uncertain, len(reads))


def returned_keys(history: Sequence[Operation]) -> Count:
    """Count the keys that exist at the end, although their deletion was acknowledged."""
    deleted, found = {each.key for each in _acknowledged(history, Kind.DELETE)}, _found(history)
    returned = {key for key in deleted if found[key]}
    late = returned & {each.key for each in _with_unknown_outcome(history, Kind.CREATE)}
    return Count(len(returned - late), len(late), len(deleted))


def shared_locks(history: Sequence[Operation]) -> Count:
    """Count the locks that were granted more than once."""
    grants = Counter(each.key for each in _acknowledged(history, Kind.LOCK) if each.value)
    return Count(sum(count > 1 for count in grants.values()), 0, len(grants))


def repeated_jobs(history: Sequence[Operation]) -> Count:
    """Count the jobs that were delivered more than once. A job that the library has pushed twice is uncertain."""
    deliveries = Counter(each.value for each in _acknowledged(history, Kind.POP) if each.value)
    pushes = {each.value: each.sends for each in history if each.kind is Kind.PUSH}
    repeated = [job for job, count in deliveries.items() if count > 1]
    uncertain = sum(deliveries[job] <= pushes[job] for job in repeated)
    return Count(len(repeated) - uncertain, uncertain, len(deliveries))


def missing_jobs(history: Sequence[Operation]) -> Count:
    """Count the acknowledged jobs that were never delivered. Each pop with an unknown outcome makes one of them uncertain."""
    pushed = {each.value for each in _acknowledged(history, Kind.PUSH)}
    missing = len(pushed - {each.value for each in _acknowledged(history, Kind.POP)})
    uncertain = min(missing, sum(each.unknown_attempts for each in _with_unknown_outcome(history, Kind.POP)))
    return Count(missing - uncertain, uncertain, len(pushed))


COUNTERS: Final[dict[str, Callable[[Sequence[Operation]], Count]]] = {
    "lost acknowledged writes": lost_writes,
    "stale reads": stale_reads,
    "deleted keys that return": returned_keys,
    "locks with two owners": shared_locks,
    "jobs twice": repeated_jobs,
    "jobs never": missing_jobs,
}


def longest_pause(history: Sequence[Operation], began: float, ended: float) -> float:
    """Return the longest time within a period in which some client had no write acknowledged, in seconds."""
    times: dict[int, list[float]] = {each.client: [began, ended] for each in history if each.kind is Kind.WRITE}
    for each in _acknowledged(history, Kind.CREATE, Kind.DELETE, Kind.WRITE, Kind.PUSH):
        if began < each.ended < ended:
            times[each.client].append(each.ended)
    return max(later - earlier for some in times.values() for earlier, later in pairwise(sorted(some)))
