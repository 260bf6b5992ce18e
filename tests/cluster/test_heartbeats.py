"""Heartbeats of a node that is idle or out of file descriptors."""

import errno
from unittest.mock import Mock

import psutil
import pytest
from twisted.internet.defer import succeed
from twisted.internet.task import Clock

from hypercache.cluster._limits import REST_HEARTBEATS_COUNT
from hypercache.cluster.links.heartbeats import Heartbeats, cpu_load
from hypercache.net.reactor.idle import IdleDetector


def test_a_heartbeat_needs_no_descriptor(monkeypatch: pytest.MonkeyPatch) -> None:
    def no_descriptor(interval: float | None) -> float:
        raise OSError(errno.EMFILE, "Too many open files", "/proc/stat")

    monkeypatch.setattr(psutil, "cpu_percent", no_descriptor)
    assert cpu_load() == 0


def beats(*, rests: bool, silence: float, hears_more: bool) -> int:
    """Count the heartbeats sent in three idle periods on a link that answers each, and may receive other messages too."""
    clock = Clock()
    clock.rest = IdleDetector(clock)
    clock.rest.is_on = rests
    link = Mock(silence=lambda now: silence, last_received=0, request=Mock(side_effect=lambda message: succeed(None)))
    Heartbeats(Mock(identity=Mock(node_id=1), links=lambda: [link]), clock=clock, wall=clock.seconds, interval=0.5).start()
    link.request.reset_mock()
    for _ in range(3 * REST_HEARTBEATS_COUNT):
        link.last_received += hears_more
        clock.advance(0.5)
    return link.request.call_count


def test_idle_node_skips_heartbeats_to_a_recently_active_member() -> None:
    assert beats(rests=True, silence=0.1, hears_more=True) == 3


def test_no_heartbeats_are_skipped_if_busy_or_the_member_is_silent() -> None:
    assert beats(rests=False, silence=0.1, hears_more=True) == 3 * REST_HEARTBEATS_COUNT
    assert beats(rests=True, silence=0.5, hears_more=True) == 3 * REST_HEARTBEATS_COUNT


def test_late_response_does_not_skip_a_heartbeat() -> None:
    """The member may be skipping its own heartbeat because it received ours."""
    assert beats(rests=True, silence=0.1, hears_more=False) > 2 * REST_HEARTBEATS_COUNT
