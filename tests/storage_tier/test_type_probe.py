"""The start-up check of which values a storage backend plug-in can hold."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred

from hypercache.errors import BackendUnavailableError
from hypercache.storage_tier.server.type_probe import holds_typed_values
from tests.storage_tier.nodes import MemoryBackend

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.storage_tier import StoredRecord


class DropsType(MemoryBackend):
    """Stores plain bytes, as any backend on a disk did when all values were strings."""

    def write(self, records: Sequence[StoredRecord]) -> Any:
        return super().write([replace(each, value=bytes(bytearray(each.value or b""))) for each in records])


class RejectsType(MemoryBackend):
    """Fails on a value that is not exactly bytes."""

    def write(self, records: Sequence[StoredRecord]) -> Any:
        if any(type(each.value) is not bytes for each in records):
            raise TypeError("cannot adapt type 'Encoded'")
        return super().write(records)


def check(backend: MemoryBackend) -> Any:
    results: list[Any] = []
    ensureDeferred(holds_typed_values(backend, 7, 1_800_000_000.0)).addBoth(results.append)
    return results[0]


@pytest.mark.parametrize(("backend", "expected"), [(MemoryBackend, True), (DropsType, False), (RejectsType, False)])
def test_only_a_backend_that_returns_the_type_passes(backend: type[MemoryBackend], expected: bool) -> None:
    assert check(backend()) is expected


def test_an_outage_is_not_taken_for_missing_support() -> None:
    backend = MemoryBackend()
    backend.fault = BackendUnavailableError("connection refused")
    assert check(backend).check(BackendUnavailableError)
