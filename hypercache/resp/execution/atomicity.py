"""Which slots and stores a command, or the transaction that it executes, accesses atomically."""

from typing import TYPE_CHECKING, Final

from hypercache.resp.arguments import is_integer
from hypercache.resp.metadata.traits import RUNS_TRANSACTION
from hypercache.resp.placement import key_positions, may_split, only_slot
from hypercache.slots import slot_of

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

    Unit = Sequence[tuple[Command, list[bytes]]]

NO_SLOT: Final = -1
SEVERAL_SLOTS: Final = -2


def atomic_slot(entry: Command, request: list[bytes]) -> int:
    """Return the slot that a command accesses if it is not split: `NO_SLOT`, `SEVERAL_SLOTS` or a slot number."""
    if entry.everywhere or (entry.reaches is not None and entry.reaches(request)):
        return SEVERAL_SLOTS
    if entry.channels or not key_positions(entry, request):
        return NO_SLOT
    slot = only_slot(entry, request)
    return slot if slot >= 0 else SEVERAL_SLOTS


def joined(one: int, other: int) -> int:
    """Combine two results of `atomic_slot`."""
    if NO_SLOT in (one, other):
        return other if one == NO_SLOT else one
    return one if one == other else SEVERAL_SLOTS


def unit_of(session: Session, entry: Command, request: list[bytes]) -> Unit:
    """Return the commands that run atomically for a request: for EXEC the queued ones, otherwise the request itself."""
    if RUNS_TRANSACTION not in entry.traits:
        return ((entry, request),)
    transaction = session.transaction
    return () if transaction is None or transaction.broken else transaction.queued


def spans_slots(session: Session, entry: Command, unit: Unit) -> bool:
    """Return True if a request's unit accesses several slots. The watched keys of a transaction count."""
    if RUNS_TRANSACTION not in entry.traits and (entry.shares is not None or "admin" in entry.flags or may_split(*unit[0])):
        return False
    slots = {atomic_slot(*each) for each in unit}
    if RUNS_TRANSACTION in entry.traits and unit:
        slots.update(slot_of(key) for _, key in session.watched)
    slots.discard(NO_SLOT)
    return len(slots) > 1 or SEVERAL_SLOTS in slots


def selected_by(session: Session, name: bytes) -> StoreLike | None:
    """Return the store that SELECT chooses, or None if this node knows none of that name or number."""
    return session.keyspace.by_index(int(name)) if is_integer(name) else session.keyspace.named(name.decode(errors="replace"))


def named_databases(session: Session, entry: Command, request: list[bytes]) -> list[StoreLike]:
    """Return the numbered stores that a command names."""
    numbers = () if entry.databases is None else map(int, filter(is_integer, entry.databases(request)))
    stores = (session.keyspace.by_index(number) for number in numbers if number not in session.keyspace.mapped)
    return [store for store in stores if store is not None]


def other_databases(session: Session, entry: Command, request: list[bytes]) -> list[StoreLike]:
    """Return the numbered stores that a command names, other than the selected one."""
    return [store for store in named_databases(session, entry, request) if store is not session.store]
