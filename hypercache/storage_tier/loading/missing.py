"""Which keys a run of commands looks at and its store lacks: what has to be fetched before the run."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol

from hypercache.resp.placement import key_places
from hypercache.resp.table import Command, Needs

if TYPE_CHECKING:
    from collections.abc import Sequence

    class Peeking(Protocol):
        """What is needed of a store; `hypercache.store.Store` is one."""

        def peek(self, key: bytes) -> bytes | None:
            """Return the value of a live key without counting it as used, else None."""


def missing_keys(store: Peeking, entries: Sequence[Command], requests: Sequence[list[bytes]], least: Needs) -> list[bytes]:
    """Return the keys, each once, that commands need and that the store lacks as they begin.

    Only commands that need at least ``least`` count: a source that has values alone cannot say whether a key exists.
    """
    missing: dict[bytes, None] = {}
    settled: set[bytes] = set()
    for entry, request in zip(entries, requests, strict=True):
        if not entry.has_keys:
            continue
        needs = entry.needs_of(request)
        if needs >= least:
            for at in (entry.only_key,) if entry.only_key else key_places(entry, request):
                key = request[at]
                if key not in settled and store.peek(key) is None:
                    missing[key] = None
        elif len(entries) > 1 and needs == Needs.NOTHING:
            # What comes after it in the run finds what it wrote.
            settled.update(request[at] for at in key_places(entry, request))
    return list(missing)
