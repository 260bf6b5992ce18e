"""Applies a replication unit: checks all its changes first, then applies them without yielding."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.changes._forecast import Forecast, move_in, swap_in
from hypercache.changes._relocation_codec import MOVE, SWAP
from hypercache.changes.apply import NO_STORE, REFUSED, RETRY_LATER
from hypercache.changes.record_codec import SETS, value_in
from hypercache.changes.units import FORGET
from hypercache.errors import MalformedMessageError
from hypercache.wire import Operation
from hypercache.wire.messages import DONE, ReplicateResponse, SlotRecords

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from hypercache.changes.apply import Applier
    from hypercache.changes.units import Part

_DELETE: Final = int(Operation.DELETE)
_EXPIRE: Final = int(Operation.EXPIRE)
_APPLY: Final = int(Operation.APPLY)
_RECORDS: Final = int(Operation.RECORDS)
_RECORD_BYTES: Final = 64
"""Approximate memory of a record, excluding its key and value."""
_RECORD_MIN_BYTES: Final = 32
"""The least such memory. A read-only store cannot evict, so a higher estimate would refuse records that fit for good."""


def check_unit(applier: Applier, parts: Sequence[Part], now_ms: int, *, is_from_source: bool = False) -> ReplicateResponse:
    """Return DONE if all parts can be applied now, or else the refusal. A standby's replicas take what its primaries have taken."""
    keyspace: Any = applier.keyspace
    if keyspace.now_ms != now_ms:
        keyspace.advance(now_ms)
    stores: dict[str, Any] = {}
    by_store: dict[Any, list[Part]] = {}
    for part in parts:
        name = part.message.store
        if name in keyspace.undefined:
            return RETRY_LATER
        store = stores[name] = keyspace.by_name(name, create=True)
        if store is None:
            return NO_STORE
        by_store.setdefault(store, []).append(part)
    try:
        if not _reserve(keyspace, by_store) and (is_from_source or not all(store.write_refusal for store in by_store)):
            return applier.full_response()
        forecast = Forecast()
        fits = all(_is_applicable(applier, stores[part.message.store], part, forecast) for part in _in_order(parts))
    except MalformedMessageError:
        return REFUSED
    return DONE if fits else RETRY_LATER


def apply_unit(applier: Applier, parts: Sequence[Part], now_ms: int) -> ReplicateResponse:
    """Apply the parts that `check_unit` has accepted. Any result but DONE means that only some were applied."""
    for part in _in_order(parts):
        if part.message.operation in (MOVE, SWAP):
            _relocate(applier.keyspace, part)
        elif part.message.operation == FORGET:
            keys = [each.key for each in SlotRecords.decode_payload(part.message.value).records]
            applier.forget_keys(applier.keyspace.by_name(part.message.store), keys)
        elif (response := applier.apply(*part, now_ms, reserved=True)) is not DONE:
            return response
    return DONE


def _in_order(parts: Sequence[Part]) -> list[Part]:
    """Put all but plain records first, as they were sent. Only a delta can still fail, if its commands do not run here."""
    return sorted(parts, key=lambda part: part.message.operation not in (FORGET, _APPLY, MOVE, SWAP))


def _relocate(keyspace: Any, part: Part) -> None:
    if part.message.operation == MOVE:
        move = move_in(keyspace, part)
        assert move is not None, "it was checked"
        move.run()
        return
    found = swap_in(keyspace, part)
    assert found is not None, "it was checked"
    swap, sides = found
    for store, side in zip(swap.stores, sides, strict=True):
        store.apply_flush(side.floor)
    swap.run()


def _is_applicable(applier: Applier, store: Any, part: Part, forecast: Forecast) -> bool:
    """Return False if a change lacks its base, or if the sender has another definition of the store."""
    message, extension = part
    operation, more = message.operation, extension.more
    keyspace: Any = applier.keyspace
    if operation == FORGET:
        return bool(SlotRecords.decode_payload(message.value).records)
    if operation == MOVE:
        return (move := move_in(keyspace, part)) is not None and forecast.move(move)
    if operation == SWAP:
        return (found := swap_in(keyspace, part)) is not None and forecast.swap(*found)
    if operation == _EXPIRE or (operation == _APPLY and more is not None and more.follows):
        if store.conflict_resolver is not None or more is None or (operation == _APPLY and applier.replay is None):
            return False
        return forecast.change(store, message.key, more.follows, extension.stamp)
    if store.conflict_resolver is not None:
        return operation != _RECORDS
    return more is None or more.version_vector is None


def _reserve(keyspace: Any, by_store: dict[Any, list[Part]]) -> bool:
    """Return whether there is memory for a unit. A unit that frees memory always fits."""
    size = sum(len(message.key) + len(message.value) + _RECORD_BYTES for some in by_store.values() for message, _ in some)
    # A record needs less memory than twice its encoded size.
    if all(keyspace.takes_copies(store, 2 * size) for store in by_store):
        return True
    growth = {store: sum(_growth(keyspace, store, part) for part in some) for store, some in by_store.items()}
    total = sum(growth.values())
    if all(store.write_refusal for store in by_store):
        # A client's write needs no room for its value either, so the source can exceed its limit by one value.
        largest = max(_largest_value(part) for some in by_store.values() for part in some)
        return total <= 0 or all(keyspace.reserve_for_replica(store, 0, total - largest) for store in by_store)
    return all(keyspace.reserve_for_replica(store, size, total) for store, size in growth.items() if size > 0)


def _growth(keyspace: Any, store: Any, part: Part) -> int:
    """Return by about how many bytes a part makes its store grow."""
    if part.message.operation == MOVE:
        # The deletion of the source is another part.
        move = move_in(keyspace, part)
        return 0 if move is None else move.source.table.size_of(move.key) - move.target.table.size_of(move.new_key)
    if part.message.operation == _APPLY:
        return len(part.message.value) if part.message.key else -int(store.used_bytes()) * (part.extension.stamp > store.floor)
    growth, record_bytes = 0, _RECORD_MIN_BYTES if store.write_refusal else _RECORD_BYTES
    for key, value in _values_in(part):
        record = store.record(key)
        if record is not None:
            growth -= len(key) + record.size + record_bytes
        if value is not None:
            growth += len(key) + len(value) + record_bytes
    return growth


def _largest_value(part: Part) -> int:
    """Return the size of a value or a delta that is too large for a batch; 0 for a batch."""
    return 0 if part.message.operation == _RECORDS else len(part.message.value)


def _values_in(part: Part) -> Iterator[tuple[bytes, bytes | None]]:
    """Yield the keys that a part replaces, each with its value or None for a deletion."""
    message = part.message
    if message.operation == _RECORDS:
        yield from ((each.key, value_in(each)) for each in SlotRecords.decode_payload(message.value).records)
    elif message.operation in SETS or message.operation == _DELETE:
        yield message.key, None if message.operation == _DELETE else message.value
