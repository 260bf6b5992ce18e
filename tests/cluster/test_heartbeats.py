"""What members hear while this node lacks something, or rests."""

from __future__ import annotations

import errno
from unittest.mock import Mock

import psutil
import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from hypercache.cluster.heartbeats import Heartbeats, cpu_load
from hypercache.limits import REST_HEARTBEATS_COUNT
from hypercache.net.reactor.idle import IdleDetector


def test_a_heartbeat_needs_no_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_descriptor(interval: float | None) -> float:
        raise OSError(errno.EMFILE, "Too many open files", "/proc/stat")

    monkeypatch.setattr(psutil, "cpu_percent", no_descriptor)
    assert cpu_load() == 0


def beats(*, rests: bool, silence: float, hears_more: bool) -> int:
    """Return how many heartbeats of three rounds go over a link that answers each, and may bring something else after that."""
    clock = Clock()
    clock.rest = IdleDetector(clock)
    clock.rest.is_on = rests
    link = Mock(silence=lambda now: silence, last_heard=0, request=Mock(side_effect=lambda message: succeed(None)))
    Heartbeats(Mock(identity=Mock(node_id=1), links=lambda: [link]), clock=clock, wall=clock.seconds, interval=0.5).start()
    link.request.reset_mock()
    for _ in range(3 * REST_HEARTBEATS_COUNT):
        link.last_heard += hears_more
        clock.advance(0.5)
    return link.request.call_count


def test_a_node_at_rest_leaves_out_heartbeats_to_a_member_that_has_just_sent_something() -> None:
    assert beats(rests=True, silence=0.1, hears_more=True) == 3


def test_a_node_that_is_awake_or_hears_nothing_leaves_out_none() -> None:
    assert beats(rests=False, silence=0.1, hears_more=True) == 3 * REST_HEARTBEATS_COUNT
    assert beats(rests=True, silence=0.5, hears_more=True) == 3 * REST_HEARTBEATS_COUNT


def test_a_late_answer_is_no_reason_to_leave_one_out() -> None:
    """The member may be leaving its own out for the question that it has heard."""
    assert beats(rests=True, silence=0.1, hears_more=False) > 2 * REST_HEARTBEATS_COUNT
