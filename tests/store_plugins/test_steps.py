"""An observer whose `keys_changed` is a generator."""

import pytest
from twisted.logger import capturedLogs, formatEvent

from hypercache.errors import CommandError
from tests.store_plugins.mirror import MirrorFactory, PluginNode


def started(second_step=lambda mirror: None):
    """Return a node whose observer has made the first of 3 steps for the key ``k``."""
    node = PluginNode(mirror=MirrorFactory(b""))
    mirror = node.state()

    def keys_changed(keys):
        values = {key: mirror.store.read_string(key) for key in keys}
        try:
            yield
            yield second_step(mirror)
            mirror.values |= values
        finally:
            mirror.calls.append("end")

    mirror.keys_changed = keys_changed
    node.run("SET", "k", 1)
    mirror.subscription.collect()
    mirror.subscription.step()
    return node, mirror


def test_subscription_is_current_only_after_the_last_step():
    _, mirror = started()
    states = []
    for _ in range(2):
        states.append((mirror.subscription.is_current, mirror.subscription.has_work))
        mirror.subscription.step()
    assert states == [(False, True)] * 2
    assert (mirror.subscription.is_current, mirror.values) == (True, {b"k": b"1"})


def test_key_that_changes_between_steps_is_reported_again():
    node, mirror = started()
    node.run("SET", "k", 2)
    assert (mirror.current(), mirror.calls) == ({b"k": b"2"}, ["end", "end"])


def test_generator_is_closed_before_a_reset():
    node, mirror = started()
    node.run("FLUSHDB")
    assert (mirror.current(), mirror.calls) == ({}, ["end", "reset"])


@pytest.mark.parametrize("is_inside", [False, True])
def test_cancellation_closes_the_generator(is_inside):
    node, mirror = started(lambda mirror: mirror.subscription.cancel())
    with capturedLogs() as logs:
        if not is_inside:
            mirror.subscription.cancel()
        node.host.maintain()
    assert (mirror.values, mirror.calls, logs, mirror.subscription.has_work) == ({}, ["end"], [], False)


@pytest.mark.parametrize("second_step", [lambda mirror: 1 // 0, lambda mirror: print], ids=["raises", "yields a value"])
def test_failing_step_is_logged_and_causes_a_reset(second_step):
    node, mirror = started(second_step)
    with capturedLogs() as logs, pytest.raises(CommandError, match="failed to process a key"):
        mirror.current()
    assert [formatEvent(each) for each in logs] == ["keys_changed of the plug-in mirror failed"]
    node.run("DEL", "k")
    node.wait(1000)
    assert (mirror.current(), mirror.calls) == ({}, ["end", "reset"])


def test_maintenance_adds_no_time_slice_to_an_observer_that_is_behind():
    node = PluginNode(mirror=MirrorFactory(b""))
    mirror, node.tick = node.state(), 1.0
    node.run("MSET", *range(400))
    counts = []
    for step in (node.host.maintain, node.host.maintain, lambda: node.wait(1)):
        step()
        counts.append(len(mirror.values))
    assert 0 < counts[0] == counts[1] < counts[2]
