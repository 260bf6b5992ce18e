"""One record that a backend refuses must not keep the others from it: whose fault a failure is, the backend's or a record's."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any, Final

from hypercache.storage_tier.records import MS_SHIFT, StoredRecord

OWN_STORE: Final = "hypercache tier"
"""A store in the backend for what a storage node notes of itself; no client's store can have the name."""

Write = Callable[[], Awaitable[object]]


class Singling:
    """Writes to a backend, and finds out of what it could not write."""

    def __init__(self, backend: Any, *, node_id: int, wall: Callable[[], float]) -> None:
        self._backend = backend
        self._key = b"probe:%016x" % node_id
        self._wall = wall

    async def write(self, records: Sequence[StoredRecord]) -> dict[int, Exception]:
        """Keep records; return why some were refused, by their places. Raises whatever has the backend take nothing now."""
        return await self._write(records, 0)

    async def set_floor(self, store: str, stamp: int) -> Exception | None:
        """Raise a store's floor; return why that was refused, None where it was not; raises as `write` does."""
        return await self._refusal(partial(self._backend.set_floor, store, stamp))

    async def _write(self, records: Sequence[StoredRecord], first: int) -> dict[int, Exception]:
        write = partial(self._backend.write, records)
        if len(records) == 1:
            error = await self._refusal(write)
            return {} if error is None else {first: error}
        if await self._attempt(write) is None:
            return {}
        half = len(records) // 2
        return await self._write(records[:half], first) | await self._write(records[half:], first + half)

    async def _refusal(self, write: Write) -> Exception | None:
        """Return why a write fails between two probes that work: its first failure may be the last of an outage."""
        return None if await self._attempt(write) is None else await self._attempt(write)

    async def _attempt(self, write: Write) -> Exception | None:
        try:
            await write()
        except Exception as error:  # noqa: BLE001 - a plug-in's, say
            await self._probe()
            return error
        return None

    async def _probe(self) -> None:
        """Have the backend take a record that nobody can refuse but for reasons that concern all."""
        stamp = int(self._wall() * 1000) << MS_SHIFT
        await self._backend.write([StoredRecord(OWN_STORE, self._key, b"", 0, stamp)])
