"""Chains two sources of missing keys (`hypercache.resp.contracts.Source`): the second loads the keys that the first lacks."""

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import Source
    from hypercache.resp.table import Command


class SourceChain:
    """Tries one source, then a second one for the keys that are still missing."""

    __slots__ = ("_first", "_second", "needs", "origin")

    def __init__(self, first: Source, second: Source) -> None:
        self._first = first
        self._second = second
        self.needs: int = min(getattr(first, "needs", 0), getattr(second, "needs", 0))
        self.origin: Any = getattr(first, "origin", None) or getattr(second, "origin", None)

    def prepare(
        self, store: Any, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]
    ) -> bool:
        """Fetch the keys that the commands will read. The second source is skipped if the first fails."""

        def first_done(error: str | None) -> None:
            if error is not None or not self._second.prepare(store, entries, requests, done):
                done(error)

        return self._first.prepare(store, entries, requests, first_done) or self._second.prepare(store, entries, requests, done)
