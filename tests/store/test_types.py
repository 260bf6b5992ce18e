"""Value type registry."""

import msgspec
import pytest

from hypercache.errors import MalformedMessageError
from hypercache.values import STRING, register, type_coded, type_of
from tests.store.counters import COUNTERS, Counter


def test_type_is_found_by_class_and_by_code() -> None:
    assert type_of(b"text") is type_coded(0) is STRING
    assert type_of(Counter(3)) is type_coded(255) is COUNTERS


def test_unknown_type_code_is_rejected() -> None:
    with pytest.raises(MalformedMessageError, match="unknown value type code 77"):
        type_coded(77)


@pytest.mark.parametrize("value", [b"", b"text", bytes(1000), Counter(7, 5)])
def test_value_encoding_round_trips(value: object) -> None:
    kind = type_of(value)
    assert kind.decode(kind.encode(value)) == value


def test_copy_is_independent_of_the_original() -> None:
    counter = Counter(3)
    copy = COUNTERS.copy(counter)
    counter.step()
    assert copy == Counter(3)


@pytest.mark.parametrize(("values", "code"), [(bytes, 9), (frozenset, 0)])
def test_no_two_types_share_a_class_or_a_code(values: type, code: int) -> None:
    with pytest.raises(AssertionError, match="belongs to string"):
        register(msgspec.structs.replace(STRING, values=values, code=code))
