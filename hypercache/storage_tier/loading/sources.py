"""Several places that a store's missing keys come from, asked one after the other (`hypercache.resp.contracts.Source`)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import Source
    from hypercache.resp.table import Command


class InTurn:
    """Asks one source, then another for what the first did not have."""

    __slots__ = ("_first", "_second")

    def __init__(self, first: Source, second: Source) -> None:
        self._first = first
        self._second = second

    def prepare(
        self, store: Any, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]
    ) -> bool:
        """Fetch what commands are about to read; where the first source fails, the second is not asked."""

        def first_done(fault: str | None) -> None:
            if fault is not None or not self._second.prepare(store, entries, requests, done):
                done(fault)

        return self._first.prepare(store, entries, requests, first_done) or self._second.prepare(store, entries, requests, done)
