"""Bisection of failed write batches, so that one rejected record does not block the others."""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from hypercache.storage_tier.records import MS_SHIFT, StoredRecord

METADATA_STORE: Final = "hypercache tier"
"""Backend store for a storage node's own metadata. The name is not valid for a client's store."""

Write = Callable[[], Awaitable[object]]


class BatchBisector:
    """Writes to a backend, and distinguishes rejected records from an outage."""

    def __init__(self, backend: Any, *, node_id: int, wall: Callable[[], float]) -> None:
        self._backend = backend
        self._key = b"probe:%016x" % node_id
        self._wall = wall

    async def write(self, records: Sequence[StoredRecord]) -> dict[int, Exception]:
        """Store records, and return the errors of rejected ones by index. Raises if the backend accepts no writes at all."""
        return await self._write(records, 0)

    async def write_whole(self, records: Sequence[StoredRecord]) -> Exception | None:
        """Store records in one backend write. Return the error if that is rejected, otherwise None. Raises like `write`."""
        return await self._confirm_rejection(partial(self._backend.write, records))

    async def set_floor(self, store: str, stamp: int) -> Exception | None:
        """Raise a store's floor. Return the error if that is rejected, otherwise None. Raises like `write`."""
        return await self._confirm_rejection(partial(self._backend.set_floor, store, stamp))

    async def _write(self, records: Sequence[StoredRecord], first: int) -> dict[int, Exception]:
        write = partial(self._backend.write, records)
        if len(records) == 1:
            error = await self._confirm_rejection(write)
            return {} if error is None else {first: error}
        if await self._attempt(write) is None:
            return {}
        half = len(records) // 2
        return await self._write(records[:half], first) | await self._write(records[half:], first + half)

    async def _confirm_rejection(self, write: Write) -> Exception | None:
        """Return the error of a write that fails twice. One failure is no proof: it may be the last of an outage."""
        return None if await self._attempt(write) is None else await self._attempt(write)

    async def _attempt(self, write: Write) -> Exception | None:
        try:
            await write()
        except Exception as error:  # noqa: BLE001 - a plug-in backend may raise anything
            await self._probe()
            return error
        return None

    async def _probe(self) -> None:
        """Write a trivial record, which can only fail if the whole backend is failing."""
        stamp = int(self._wall() * 1000) << MS_SHIFT
        await self._backend.write([StoredRecord(METADATA_STORE, self._key, b"", 0, stamp)])
