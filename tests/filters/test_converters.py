"""Filters have the RDB format of Redis' module, with the fields in the order of its BFRdbSave and CFRdbSave."""

from typing import Any

import pytest

from hypercache.filters.bloom import BloomFilter
from hypercache.filters.converters import BloomConverter, CuckooConverter
from hypercache.filters.cuckoo import CuckooFilter
from hypercache.values.rdb_modules import Converters

CONVERTERS = Converters([BloomConverter(), CuckooConverter()])


def reserve(size: int, size_before: int) -> None:
    pass


def filled(family: str, count: int) -> Any:
    if family == "CF":
        cuckoo = CuckooFilter.create(8, 2, 20, 2, reserve)
        assert all(cuckoo.add(b"%d" % number, reserve) for number in range(count))
        return cuckoo.save()
    bloom = BloomFilter.create(10, 0.01, 2, reserve, scales=True)
    for number in range(count):
        bloom.add(b"%d" % number, reserve)
    return bloom.blob


def test_fields_are_in_the_order_of_redis() -> None:
    bloom, cuckoo = filled("BF", 3), filled("CF", 3)
    sub_filter = [10, 0.005, 8, pytest.approx(11.0278, abs=1e-3), 128, 0, bytes(bloom)[-16:], 3]
    assert BloomConverter().to_rdb(bloom) == (4, [3, 1, 5, 2, *sub_filter])
    assert CuckooConverter().to_rdb(cuckoo) == (4, [1, 4, 3, 0, 2, 20, 2, 4, bytes(cuckoo)[-8:]])


@pytest.mark.parametrize("family", ["BF", "CF"])
def test_filter_with_several_sub_filters_comes_back_unchanged(family: str) -> None:
    blob = filled(family, 100)
    assert bytes(CONVERTERS.decode(b"".join(CONVERTERS.encode(blob) or ()))) == bytes(blob)


@pytest.mark.parametrize(("family", "converter"), [("BF", BloomConverter()), ("CF", CuckooConverter())])
def test_damaged_values_raise_only_value_errors_and_allocate_little(family: str, converter: Any) -> None:
    encoding, items = converter.to_rdb(filled(family, 30))
    with pytest.raises(ValueError, match="encoding 3"):
        converter.from_rdb(3, items)
    for index in range(len(items)):
        with pytest.raises(ValueError, match="damaged"):
            converter.from_rdb(encoding, items[:index])
        for other in (0, 1 << 40, (1 << 64) - 1, 0.5, b"x"):
            try:
                blob = converter.from_rdb(encoding, [*items[:index], other, *items[index + 1 :]])
            except ValueError:
                continue
            assert len(blob) < 1000
