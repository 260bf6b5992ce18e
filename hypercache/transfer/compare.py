"""Compares the keys of two servers (docs/guide/compare.md).

Keys are read in batches and values in pages, so memory does not grow with the number of keys or elements.
"""

import time
from collections import Counter
from itertools import count
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import TransferError
from hypercache.transfer.dataset import BATCH_COUNT

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hypercache.transfer.dataset import Dataset
    from hypercache.transfer.fingerprints import Fingerprint

CHANGING: Final = "changing"
SUSPECTS_MAX_COUNT: Final = 10_000
"""This many unequal keys are rechecked together. After as many confirmed differences, the comparison stops."""

_RECHECKS_COUNT: Final = 10
_EXAMPLES_COUNT: Final = 5
_KEY_MAX_CHARACTERS: Final = 200


class Options(msgspec.Struct, frozen=True):
    """What to compare, and how strictly."""

    pattern: bytes = b"*"
    sample: int = 0  # random keys per database and server; 0 for all keys
    recheck_seconds: float = 5.0
    ttl_tolerance_seconds: float = 1.0


class Example(msgspec.Struct, frozen=True):
    """A key that is not equal."""

    kind: str  # missing, extra, type, value, ttl, or `CHANGING`
    database: int | str
    key: str
    detail: str


class Result(msgspec.Struct):
    """The outcome of a comparison."""

    keys: int = 0
    differences: Counter[str] = msgspec.field(default_factory=Counter)  # by `Example.kind`
    changing: int = 0
    examples: list[Example] = []
    stopped_early: bool = False


class Comparison:
    """One comparison. ``progress`` is called with a line of text, and ``sleep`` with the seconds between rechecks."""

    def __init__(
        self,
        source: Dataset,
        target: Dataset,
        options: Options,
        progress: Callable[[str], None] = lambda _: None,
        sleep: Callable[[float], None] = time.sleep,
    ) -> None:
        self._source = source
        self._target = target
        self._options = options
        self._progress = progress
        self._sleep = sleep
        self._result = Result()

    def run(self) -> Result:
        """Compare all databases, or those that the URLs name. Raises TransferError."""
        result = self._result
        for database in self._select_each():
            suspects: dict[bytes, tuple[Fingerprint, Fingerprint]] = {}
            for keys in filter(None, self._batches()):
                if result.differences.total() >= SUSPECTS_MAX_COUNT:
                    result.stopped_early = True
                    return result
                result.keys += len(keys)
                self._progress(f"database {database}: {result.keys:,} keys")
                suspects |= self._unequal(keys)
                if len(suspects) >= SUSPECTS_MAX_COUNT:
                    self._recheck(database, suspects)
                    suspects = {}
            self._recheck(database, suspects)
        return result

    def unequal_keys(self, *, always: str, finds_extra: bool) -> Iterator[tuple[int, list[bytes], int]]:
        """Read each key of the numbered databases once. For each batch, yield its database, its unequal keys and the count so far.

        Args:
            always: a type whose keys count as unequal.
            finds_extra: whether to look for the keys that only the target has.
        """
        done = 0
        for database in self._select_each():
            if isinstance(database, int):
                for keys in self._batches(finds_extra=finds_extra):
                    done += len(keys)
                    yield database, list(self._unequal(keys, always)), done

    def _select_each(self) -> Iterator[int | str]:
        sides = source, target = self._source, self._target
        named = [side.first.database for side in sides if side.first.database is not None]
        if len(set(named)) < 2 and source.first.shares("server", "run_id", target.first):
            raise TransferError(f"{source.first.name} and {target.first.name} are the same server")
        if named:
            for side, database in ((source, named[0]), (target, named[-1])):
                if not side.select(database):
                    raise TransferError(f"{side.first.name} has no database {database}")
            yield named[0]
            return
        ours, theirs = source.named_stores(), target.named_stores()
        mapped = set()
        for number in count():
            if not source.select(number) | target.select(number):
                break
            if ours and theirs and (name := source.selected_store()) == target.selected_store():
                mapped.add(name)
            yield number
        if ours is not None and theirs is not None:
            for name in sorted((ours | theirs) - mapped):
                source.select(name if name in ours else None)
                target.select(name if name in theirs else None)
                yield name

    def _batches(self, *, finds_extra: bool = True) -> Iterator[list[bytes]]:
        """Yield the keys of the source, then those that only the target has. A batch may be empty."""
        pattern, sample = self._options.pattern, self._options.sample
        yield from self._source.keys(pattern, sample)
        if finds_extra:
            yield from map(self._source.missing, self._target.keys(pattern, sample))

    def _unequal(self, keys: Sequence[bytes], always: str = "") -> dict[bytes, tuple[Fingerprint, Fingerprint]]:
        unequal: dict[bytes, tuple[Fingerprint, Fingerprint]] = {}
        for start in range(0, len(keys), BATCH_COUNT):
            batch = keys[start : start + BATCH_COUNT]
            source, target = self._source.fingerprints(batch), self._target.fingerprints(batch)
            for key in batch:
                if source[key].type == always or self._difference(source[key], target[key]):
                    unequal[key] = source[key], target[key]
        return unequal

    def _recheck(self, database: int | str, suspects: dict[bytes, tuple[Fingerprint, Fingerprint]]) -> None:
        """Read keys again until they are equal, and record those that never are."""
        changing: set[bytes] = set()
        for attempt in range(_RECHECKS_COUNT if self._options.recheck_seconds else 0):
            if not suspects:
                break
            self._progress(f"database {database}: rechecking {len(suspects):,} keys")
            self._sleep(self._options.recheck_seconds / _RECHECKS_COUNT)
            before, suspects = suspects, self._unequal(list(suspects))
            # An earlier change has had time to reach the target.
            if attempt >= _RECHECKS_COUNT // 2:
                changing.update(
                    key for key, pair in suspects.items() if any(map(self._difference, before[key], pair, strict=False))
                )
        result = self._result
        for key, pair in suspects.items():
            difference = self._difference(*pair)
            assert difference is not None, "only unequal keys remain"
            kind, detail = (CHANGING, "it kept changing, and was never seen equal") if key in changing else difference
            if kind == CHANGING:
                result.changing += 1
            else:
                result.differences[kind] += 1
            if sum(each.kind == kind for each in result.examples) < _EXAMPLES_COUNT:
                result.examples.append(Example(kind, database, repr(key[:_KEY_MAX_CHARACTERS])[2:-1], detail))

    def _difference(self, source: Fingerprint, target: Fingerprint) -> tuple[str, str] | None:
        """Return the kind of the difference and its description; None if there is none."""
        if source.type != target.type:
            kind = "missing" if target.type == "none" else "extra" if source.type == "none" else "type"
            return kind, f"{source.type} at the source, {target.type} at the target"
        if source.digest != target.digest:
            return "value", f"the {source.type} differs"
        if bool(source.deadline) != bool(target.deadline):
            return "ttl", f"it expires only at the {'source' if source.deadline else 'target'}"
        later = (target.deadline - source.deadline) / 1000
        if abs(later) > self._options.ttl_tolerance_seconds:
            return "ttl", f"it expires {abs(later):,.3f} s {'later' if later > 0 else 'earlier'} at the target"
        return None
