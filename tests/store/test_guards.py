"""Combined reply barriers: a reply is sent only after every barrier releases it."""

from itertools import permutations
from typing import TYPE_CHECKING, Any

from hypercache.store.guards import guarded_by
from tests.store.stores import make_keyspace

if TYPE_CHECKING:
    from collections.abc import Callable


class Guard:
    """Fake reply barrier that the test releases explicitly."""

    def __init__(self, *, holds: bool = True) -> None:
        self.holds = holds
        self.asked: list[tuple[Any, Any]] = []
        self.open: list[Callable[[str | None], None]] = []

    def hold(self, entries: Any, requests: Any, done: Callable[[str | None], None]) -> bool:
        self.asked.append((entries, requests))
        if self.holds:
            self.open.append(done)
        return self.holds


def hold(guard: Any) -> list[str | None]:
    outcome: list[str | None] = []
    if not guard.hold(["entry"], [[b"set"]], outcome.append):
        outcome.append("not held")
    return outcome


def test_zero_or_one_guard_needs_no_wrapper() -> None:
    guard = Guard()
    assert guarded_by([]) is None
    assert guarded_by([guard]) is guard


def test_replies_are_released_by_the_last_guard_in_any_order() -> None:
    for order in permutations(range(3)):
        guards = [Guard() for _ in range(3)]
        outcome = hold(guarded_by(guards))
        for number, which in enumerate(order):
            assert outcome == []
            guards[which].open.pop()(None)
            assert len(outcome) == (number == 2)
        assert outcome == [None]


def test_guard_that_does_not_hold_is_called_but_not_awaited() -> None:
    guards = [Guard(holds=False), Guard(), Guard(holds=False)]
    outcome = hold(guarded_by(guards))
    assert outcome == []
    guards[1].open.pop()(None)
    assert outcome == [None]
    assert all(guard.asked == [(["entry"], [[b"set"]])] for guard in guards)
    assert hold(guarded_by([Guard(holds=False), Guard(holds=False)])) == ["not held"]


def test_first_error_is_reported_after_all_guards_finish() -> None:
    guards = [Guard() for _ in range(3)]
    outcome = hold(guarded_by(guards))
    guards[0].open.pop()(None)
    guards[2].open.pop()("MISCONF first")
    assert outcome == []
    guards[1].open.pop()("UNKNOWN second")
    assert outcome == ["MISCONF first"]


def test_concurrent_batches_are_released_independently() -> None:
    guards = [Guard(), Guard()]
    both = guarded_by(guards)
    first, second = hold(both), hold(both)
    guards[0].open[1](None)
    guards[1].open[0]("fault")
    assert (first, second) == ([], [])
    guards[1].open[1](None)
    assert (first, second) == ([], [None])
    guards[0].open[0](None)
    assert first == ["fault"]


def test_each_store_gets_the_guards_that_apply_to_it() -> None:
    keyspace = make_keyspace()
    log, quorum = Guard(), Guard()
    keyspace.guard_stores(lambda store: log)
    levels = {"default": False, "db1": True}
    keyspace.guard_stores(lambda store: quorum if levels[store.name] else None)
    default, other = keyspace.by_name("default"), keyspace.by_index(1)
    assert default is not None
    assert other is not None
    guards: list[Any] = [default.guard, other.guard]
    assert guards[0] is log
    assert guards[1].guards == (log, quorum)
    levels["default"] = True
    keyspace.refresh_guards()
    guards = [default.guard]
    assert guards[0].guards == (log, quorum)
