"""The start-up check of which values a storage backend plug-in can hold."""

from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import replace
from twisted.internet.defer import ensureDeferred, succeed

from hypercache.errors import BackendError, BackendUnavailableError
from hypercache.storage_tier.server.type_probe import require_typed_values
from tests.storage_tier.nodes import MemoryBackend

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.storage_tier import StoredRecord


class DropsType(MemoryBackend):
    """Stores plain bytes."""

    name = "strings"

    def open(self) -> Any:
        return succeed(None)

    def close(self) -> Any:
        return succeed(None)

    def write(self, records: Sequence[StoredRecord]) -> Any:
        return super().write([replace(each, value=bytes(bytearray(each.value or b""))) for each in records])


class RejectsType(MemoryBackend):
    """Fails on a value that is not exactly bytes."""

    name = "strict"

    def write(self, records: Sequence[StoredRecord]) -> Any:
        if any(type(each.value) is not bytes for each in records):
            raise TypeError("cannot adapt type 'Encoded'")
        return super().write(records)


def check(backend: MemoryBackend) -> Any:
    results: list[Any] = []
    ensureDeferred(require_typed_values(backend, 7, 1_800_000_000.0)).addBoth(results.append)
    return results[0]


def test_a_backend_that_returns_the_type_passes() -> None:
    assert check(MemoryBackend()) is None


@pytest.mark.parametrize(("backend", "cause"), [(DropsType, "did not return a test hash"), (RejectsType, "cannot adapt type")])
def test_a_backend_that_holds_only_strings_is_refused(backend: type[MemoryBackend], cause: str) -> None:
    error = check(backend()).value
    assert (type(error), error.retryable) == (BackendError, False)
    assert cause in str(error)


def test_an_outage_is_not_taken_for_missing_support() -> None:
    backend = MemoryBackend()
    backend.fault = BackendUnavailableError("connection refused")
    assert check(backend).check(BackendUnavailableError)
