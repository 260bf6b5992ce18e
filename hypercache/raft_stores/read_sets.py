"""The leader's check that the large values which a script or transaction has read are unchanged.

A conditional batch (`hypercache.resp.execution.batch`) has a mark for each key that it depends on. The mark of a small value is its
digest, which every member compares. Digesting a large value would cost too much, so its mark is a *log mark*: the index of the last
entry that the proposer had applied, and the time at which the value expires. The leader searches the later entries of its log for
writes to the key, and appends the batch either without its log marks or as one that fails.

The log therefore contains no log marks, and all members apply it identically.
"""

import re
from typing import TYPE_CHECKING, Final

from hypercache.cluster_state.entries import PREFIX_BYTES, EntryKind, split_entry
from hypercache.errors import CommandError, MalformedMessageError
from hypercache.raft_stores._limits import RAFT_READ_SET_ENTRIES_COUNT
from hypercache.raft_stores.applier import logged_commands
from hypercache.raft_stores.batches import Unit, batch_entry, decode_batch, encode_unit
from hypercache.resp.execution.batch import batch, batch_request, parse_batch
from hypercache.resp.execution.run_at import at
from hypercache.resp.metadata.traits import IS_BATCH
from hypercache.resp.placement import key_positions

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

_BATCH: Final = batch.name.encode()
_PREFIX: Final = b"log-mark "
_LOG_MARK: Final = re.compile(_PREFIX + rb"(\d{1,20}) (\d{1,20})")
_NO_DIGEST: Final = b"changed"

_Writes = set[tuple[int, bytes | None]]
"""Store numbers and keys. None stands for all keys of a store."""


def log_mark(index: int, expires_ms: int) -> bytes:
    """Return the mark of a value as of a log entry. The value, or a part of it, expires at ``expires_ms`` (Unix milliseconds)."""
    return b"%b%d %d" % (_PREFIX, index, expires_ms)


class ReadSetCheck:
    """Resolves the log marks in proposals.

    Args:
        log_after: returns the proposals in the leader's log after an index, as (index, data), or None if there are more entries
            than a given count or some are compacted.
    """

    def __init__(self, log_after: Callable[[int, int], Sequence[tuple[int, bytes]] | None]) -> None:
        self._log_after = log_after
        # The entries that the last proposal was checked against, with their writes. The next one needs mostly the same.
        self._decoded: dict[int, tuple[bytes, _Writes]] = {}

    def resolved(self, data: bytes) -> bytes:
        """Return a proposal without log marks. It must have its time, and be appended before any other."""
        if _PREFIX not in data:
            return data
        units = _units_of(data)
        batches = [(unit, i, marks) for unit in units for i, request in enumerate(unit[2]) if (marks := _log_marks(request))]
        if not batches:
            return data
        oldest = min(index for _, _, marks in batches for index, _ in marks.values())
        entries = self._log_after(oldest, RAFT_READ_SET_ENTRIES_COUNT)
        # The index of the last entry that may write each key.
        written = {key: index for index, writes in self._writes_in(entries or ()) for key in writes}
        now_ms = max(split_entry(each)[0] for each in (data, *(each for _, each in entries or ())) if len(each) >= PREFIX_BYTES)
        own: _Writes = set()
        for number, _, requests in units:
            for i, request in enumerate(requests):
                if marks := _log_marks(request):
                    holds = entries is not None and all(
                        now_ms < expires_ms
                        and own.isdisjoint(names := ((number, key), (number, None)))
                        and all(written.get(name, 0) <= index for name in names)
                        for key, (index, expires_ms) in marks.items()
                    )
                    requests[i] = _without_log_marks(request) if holds else batch_request(dict.fromkeys(marks, _NO_DIGEST), (), ())
                own.update((number, key) for key in written_by(requests[i]))
        return data[:PREFIX_BYTES] + batch_entry([encode_unit(*unit) for unit in units])[PREFIX_BYTES:]

    def _writes_in(self, entries: Sequence[tuple[int, bytes]]) -> list[tuple[int, _Writes]]:
        before, self._decoded = self._decoded, {}
        for index, data in entries:
            known = before.get(index)
            if known is None or known[0] != data:
                units = _units_of(data)
                known = data, {(number, key) for number, _, requests in units for each in requests for key in written_by(each)}
            self._decoded[index] = known
        return [(index, writes) for index, (_, writes) in self._decoded.items()]


def _units_of(data: bytes) -> list[Unit]:
    """Return the units of an entry; none if it is of another kind, or malformed and therefore never applied."""
    try:
        _, _, kind, payload = split_entry(data)
        return decode_batch(payload) if kind == EntryKind.STORES else []
    except MalformedMessageError:
        return []


def _log_marks(request: list[bytes]) -> dict[bytes, tuple[int, int]]:
    """Return the index and the expiry time of each key that has a log mark."""
    if request[:1] != [_BATCH] or not batch.accepts(len(request)):
        return {}
    try:
        marks, _ = parse_batch(request)
    except CommandError:
        return {}
    return {key: (int(found[1]), int(found[2])) for key, mark in marks.items() if (found := _LOG_MARK.fullmatch(mark))}


def _without_log_marks(request: list[bytes]) -> list[bytes]:
    marks, commands = parse_batch(request)
    digests = {key: mark for key, mark in marks.items() if not _LOG_MARK.fullmatch(mark)}
    return batch_request(digests, [request[i] for i in key_positions(batch, request)], commands)


def written_by(request: list[bytes], depth: int = 0) -> Iterator[bytes | None]:
    """Yield the keys that a request may change, or None if it may change any key."""
    entry = logged_commands().resolve(request) if request else None
    if entry is None or not entry.accepts(len(request)) or depth > 2:
        yield None
    elif entry.name == at.name:
        yield from written_by(request[2:], depth + 1)
    elif IS_BATCH in entry.traits:
        try:
            _, commands = parse_batch(request)
        except CommandError:
            return
        for each in commands:
            yield from written_by(each, depth + 1)
    elif "readonly" not in entry.flags:
        yield from [request[i] for i in key_positions(entry, request)] or (None,)
