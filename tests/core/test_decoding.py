"""Large collections that a replica receives: the table decodes the same values as Python, without Python objects."""

import math
import tracemalloc
from typing import TYPE_CHECKING, Any

import msgspec
import pytest

from hypercache.errors import MalformedMessageError
from hypercache.values import Encoded, decoded, encoded
from tests.core.tables import new_table

if TYPE_CHECKING:
    from hypercache.core._compiled import Table

LIST, SET, SORTED_SET, HASH = 1, 2, 3, 4
MEMBERS = [b"", b"x" * 300, b"y" * 70_000, *(b"%d" % number for number in range(0x10000))]
ITEMS: dict[int, list[Any]] = {
    SET: MEMBERS,
    SORTED_SET: [item for rank, member in enumerate(MEMBERS[:0x8000]) for item in (member, rank / 2)],
    HASH: [item for member in MEMBERS[:0x8000] for item in (member, member)],
}


def value_of(code: int, items: list[Any]) -> Encoded:
    return Encoded(bytes((code,)) + msgspec.msgpack.encode(items))


@pytest.mark.parametrize("code", ITEMS)
def test_a_large_collection_is_decoded_unchanged(table: Table, code: int) -> None:
    value = value_of(code, ITEMS[code])
    assert encoded(table.decode(value)) == value


@pytest.mark.parametrize("code", [LIST, *ITEMS])
@pytest.mark.parametrize("count", [128, 130, 256, 258, 5000])
def test_a_collection_of_any_size_is_stored_as_if_python_had_decoded_it(table: Table, code: int, count: int) -> None:
    value = value_of(code, ITEMS.get(code, MEMBERS)[6 : 6 + count])
    table.put(b"a", table.decode(value), 0, 1)
    table.put(b"b", decoded(value), 0, 1)
    assert (type(table.get(b"a")), encoded(table.get(b"a"))) == (type(table.get(b"b")), value)


@pytest.mark.parametrize("code", ITEMS)
def test_the_compiled_table_makes_no_object_per_member(code: int) -> None:
    table, value = new_table(), value_of(code, ITEMS[code])
    tracemalloc.start()
    try:
        table.decode(value)
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < len(MEMBERS)


DAMAGED = {
    "cut short": Encoded(value_of(SET, MEMBERS)[:-1]),
    "cut inside a long member": Encoded(value_of(SET, MEMBERS)[:1000]),
    "trailing byte": Encoded(value_of(SET, MEMBERS) + b"\0"),
    "member twice": value_of(SET, [b"0", *MEMBERS]),
    "number for a member": value_of(SET, [1, *MEMBERS]),
    "field without a value": value_of(HASH, [*ITEMS[HASH], b"field"]),
    "score cut short": Encoded(value_of(SORTED_SET, ITEMS[SORTED_SET])[:-1]),
    "score that is not a number": value_of(SORTED_SET, [b"member", math.nan, *ITEMS[SORTED_SET]]),
}


@pytest.mark.parametrize("damage", DAMAGED)
def test_a_damaged_large_collection_is_refused(table: Table, damage: str) -> None:
    with pytest.raises(MalformedMessageError):
        table.decode(DAMAGED[damage])


def test_a_repeated_field_keeps_its_last_value(table: Table) -> None:
    value = value_of(HASH, [b"0", b"first", *ITEMS[HASH]])
    assert encoded(table.decode(value)) == encoded(decoded(value))
