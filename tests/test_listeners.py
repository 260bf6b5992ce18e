"""Typed subscriptions."""

import pytest

from hypercache.listeners import Listeners


def test_listeners_are_called_in_the_order_of_subscription():
    calls, changed = [], Listeners()
    changed.subscribe(lambda value: calls.append(("a", value)), lambda value: calls.append(("b", value)))
    changed.subscribe(lambda value: calls.append(("c", value)))
    changed(1)
    assert calls == [("a", 1), ("b", 1), ("c", 1)]


def test_a_failing_listener_stops_those_that_may_depend_on_it():
    calls, changed = [], Listeners()
    changed.subscribe(int, calls.append)
    with pytest.raises(ValueError, match="invalid literal"):
        changed("x")
    assert calls == []
