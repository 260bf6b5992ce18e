"""Chained sources of missing keys: the second is queried for keys that the first does not have."""

from typing import TYPE_CHECKING, Any

from hypercache.storage_tier.loading.sources import SourceChain
from tests.store.stores import make

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.table import Command
    from hypercache.store import Store


class Source:
    """Fake source with fixed keys. The test completes its fetches explicitly."""

    def __init__(self, **has: str) -> None:
        self.has = has
        self.asked: list[list[bytes]] = []
        self.open: list[Callable[[str | None], None]] = []

    def prepare(
        self, store: Any, entries: Sequence[Command], requests: Sequence[list[bytes]], done: Callable[[str | None], None]
    ) -> bool:
        missing = [key for request in requests for key in request[1:] if store.peek(key) is None]
        if not missing:
            return False
        self.asked.append(missing)

        def fetched(fault: str | None) -> None:
            for key in missing:
                if fault is None and key.decode() in self.has:
                    store.put(key, self.has[key.decode()].encode())
            done(fault)

        self.open.append(fetched)
        return True


def ask(source: SourceChain, store: Store, *keys: bytes) -> list[str | None]:
    """Prepare a read. Return the list that receives its outcome, immediately if nothing must be fetched."""
    outcome: list[str | None] = []
    if not source.prepare(store, [], [[b"get", *keys]], outcome.append):
        outcome.append(None)
    return outcome


def test_second_source_is_queried_for_the_remaining_keys() -> None:
    store, first, second = make(), Source(a="1"), Source(b="2")
    outcome = ask(SourceChain(first, second), store, b"a", b"b", b"c")
    assert (outcome, second.asked) == ([], [])
    first.open.pop()(None)
    assert (outcome, second.asked) == ([], [[b"b", b"c"]])
    second.open.pop()(None)
    assert outcome == [None]
    assert (store.get(b"a"), store.get(b"b"), store.get(b"c")) == (b"1", b"2", None)


def test_second_source_is_skipped_if_the_first_has_all_keys() -> None:
    store, first, second = make(), Source(a="1"), Source(a="2")
    outcome = ask(SourceChain(first, second), store, b"a")
    first.open.pop()(None)
    assert outcome == [None]
    assert second.asked == []
    assert store.get(b"a") == b"1"


def test_error_of_the_first_source_does_not_fall_through() -> None:
    store, first, second = make(), Source(), Source(a="2")
    outcome = ask(SourceChain(first, second), store, b"a")
    first.open.pop()("TRYAGAIN")
    assert outcome == ["TRYAGAIN"]
    assert second.asked == []


def test_error_of_the_second_source_is_reported() -> None:
    store, first, second = make(), Source(), Source()
    outcome = ask(SourceChain(first, second), store, b"a")
    first.open.pop()(None)
    second.open.pop()("LOADERR")
    assert outcome == ["LOADERR"]


def test_present_keys_do_not_wait_and_the_first_source_may_pass() -> None:
    class Content(Source):
        """Source that never has anything to fetch."""

        def prepare(self, *arguments: Any) -> bool:
            return False

    store, second = make(), Source(b="2")
    store.put(b"a", b"1")
    assert ask(SourceChain(Source(), second), store, b"a") == [None]
    outcome = ask(SourceChain(Content(), second), store, b"b")
    assert outcome == []
    second.open.pop()(None)
    assert outcome == [None]
    assert store.get(b"b") == b"2"
