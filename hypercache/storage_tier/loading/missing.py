"""Finds the keys that must be fetched before a batch of commands can run."""

from typing import TYPE_CHECKING, Protocol

from hypercache.resp.placement import key_positions
from hypercache.resp.table import Command, Needs

if TYPE_CHECKING:
    from collections.abc import Sequence

    class PeekableStore(Protocol):
        """The subset of `hypercache.store.Store` that this module uses."""

        def peek(self, key: bytes) -> bytes | None:
            """Return the value of a live key, or None, without counting an access."""


def missing_keys(store: PeekableStore, entries: Sequence[Command], requests: Sequence[list[bytes]], least: Needs) -> list[bytes]:
    """Return the distinct keys that the commands need and the store lacks.

    Only commands that need at least ``least`` count: a source that only provides values cannot decide whether a key exists.
    """
    missing: dict[bytes, None] = {}
    overwritten: set[bytes] = set()
    for entry, request in zip(entries, requests, strict=True):
        if not entry.has_keys:
            continue
        needs = entry.needs_of(request)
        if needs >= least:
            for index in (entry.only_key,) if entry.only_key else key_positions(entry, request):
                key = request[index]
                if key not in overwritten and store.peek(key) is None:
                    missing[key] = None
        elif len(entries) > 1 and needs == Needs.NOTHING:
            # This command overwrites its keys, so later commands in the batch need no fetch.
            overwritten.update(request[index] for index in key_positions(entry, request))
    return list(missing)
