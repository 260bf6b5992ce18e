"""Services that start and stop one after the other."""

import pytest
from twisted.internet.defer import Deferred

from hypercache.roles.ordered_services import OrderedServices, Step


class Calls(dict):
    """The pending result of each call so far."""

    def step(self, name):
        return Step(name, lambda: self.setdefault(f"start {name}", Deferred()), lambda: self.setdefault(f"stop {name}", Deferred()))


@pytest.fixture
def calls():
    return Calls()


@pytest.fixture
def tree(calls):
    return OrderedServices("outer", calls.step("a"), OrderedServices("inner", calls.step("b"), calls.step("c")))


def test_each_service_waits_for_the_one_before_and_the_stop_is_in_reverse(calls, tree):
    for change, order in (
        (tree.startService, ("start a", "start b", "start c")),
        (tree.stopService, ("stop c", "stop b", "stop a")),
    ):
        done = change()
        for call in order:
            assert (list(calls), done.called) == ([call], False)
            calls.pop(call).callback(None)
        assert done.called


def test_a_failed_start_starts_no_further_service(calls, tree):
    errors = []
    tree.startService().addErrback(lambda failure: errors.append(failure.type))
    calls["start a"].errback(OSError())
    assert (list(calls), errors) == (["start a"], [OSError])


def test_a_stop_during_the_start_stops_all_and_starts_no_further_service(calls, tree):
    started = tree.startService()
    calls["start a"].callback(None)
    tree.stopService()
    for call in ("start b", "stop c", "stop b"):
        calls[call].callback(None)
    assert list(calls) == ["start a", "start b", "stop c", "stop b", "stop a"]
    assert started.called


def test_a_failed_stop_is_reported_after_the_other_services_have_stopped(calls, tree):
    errors = []
    tree.stopService().addErrback(lambda failure: errors.append(failure.type))
    calls["stop c"].errback(OSError())
    calls["stop b"].callback(None)
    assert errors == []
    calls["stop a"].callback(None)
    assert errors == [OSError]
