"""The phi accrual failure detector, with synthetic arrival times."""

import math
import random
from itertools import pairwise
from statistics import NormalDist

import pytest
from hypothesis import given
from hypothesis import strategies as st

from hypercache.cluster._limits import SUSPICION_WINDOW_COUNT
from hypercache.cluster.nodes.failure_detector import FailureDetector, phi_of

NODE = 7


def detector(**settings: float) -> FailureDetector:
    """Return a detector that has watched one node since time 0."""
    subject = FailureDetector(interval=0.5, **settings)  # type: ignore[arg-type]
    subject.watch([NODE], 0.0)
    return subject


def beat(subject: FailureDetector, count: int, *, start: float = 0.0, interval: float = 0.5) -> float:
    """Record `count` heartbeats and return the time of the last one."""
    for number in range(1, count + 1):
        subject.record_arrival(NODE, start + number * interval)
    return start + count * interval


def detection_seconds(subject: FailureDetector, last: float) -> float:
    """Return the seconds of silence after which the node is suspected."""
    silence = 0.0
    while not subject.suspects(last + silence):
        silence += 0.01
        assert silence < 60
    return silence


@pytest.mark.medium
@given(st.floats(0.0, 20.0), st.floats(0.1, 5.0), st.floats(0.1, 3.0))
def test_phi_matches_the_normal_distribution(silence: float, mean: float, deviation: float) -> None:
    likely = 1 - NormalDist(mean, deviation).cdf(silence)
    if likely > 1e-9:
        assert phi_of(silence, mean, deviation) == pytest.approx(-math.log10(likely), rel=1e-5, abs=1e-6)


def test_phi_keeps_growing_after_the_probability_underflows() -> None:
    values = [phi_of(silence / 10, 0.5, 0.1) for silence in range(5, 2000)]
    assert all(later > earlier for earlier, later in pairwise(values))
    assert values[-1] > 8e5
    assert math.isfinite(values[-1])
    at, step = 0.5 + 20.0 * 0.1 * math.sqrt(2), 1e-9
    assert phi_of(at + step, 0.5, 0.1) == pytest.approx(phi_of(at - step, 0.5, 0.1), rel=1e-2)


def test_steady_node_is_suspected_about_two_seconds_after_it_dies() -> None:
    subject = detector()
    last = beat(subject, 200)
    assert subject.phi(NODE, last + 0.5) < 0.1
    assert 1.8 < detection_seconds(subject, last) < 2.5


def test_node_that_dies_after_one_heartbeat_is_suspected() -> None:
    subject = detector()
    assert 2.0 < detection_seconds(subject, beat(subject, 1)) < 5.0


def test_node_without_heartbeats_is_suspected_after_a_grace_period() -> None:
    subject = detector()
    assert not subject.suspects(3.0)
    assert 3.0 < detection_seconds(subject, 0.0) < 6.0


def test_jitter_lengthens_the_detection_time() -> None:
    rng = random.Random(1)
    steady, shaky = detector(), detector()
    last = now = 0.0
    for _ in range(200):
        now += 0.5 + abs(rng.gauss(0, 0.5))
        shaky.record_arrival(NODE, now)
        last = now
    assert detection_seconds(shaky, last) > detection_seconds(steady, beat(steady, 200)) + 1.0


@pytest.mark.parametrize(("jitter", "loss"), [(0.05, 0.0), (0.2, 0.05), (0.4, 0.1)])
def test_false_positives_are_rare(jitter: float, loss: float) -> None:
    rng = random.Random(2)
    wrong = checks = 0
    for _ in range(20):
        subject = detector()
        arrivals = [number * 0.5 + rng.uniform(0, jitter) for number in range(1, 1000) if number < 5 or rng.random() >= loss]
        at = 0
        for check in range(1, 1000):
            now = check * 0.5
            while at < len(arrivals) and arrivals[at] <= now:
                subject.record_arrival(NODE, arrivals[at])
                at += 1
            checks += 1
            wrong += bool(subject.suspects(now))
    assert wrong / checks < 1e-3


def test_a_pause_of_a_second_is_allowed() -> None:
    subject = detector()
    last = beat(subject, 300)
    assert not subject.suspects(last + 1.5)
    short = detector(pause=0.0)
    assert short.suspects(beat(short, 300) + 1.5)


def test_dense_traffic_does_not_shorten_the_detection_time() -> None:
    subject = detector()
    last = beat(subject, 60_000, interval=0.001)
    quiet = detector()
    assert detection_seconds(subject, last) == pytest.approx(detection_seconds(quiet, beat(quiet, 200)), abs=0.1)


def test_heartbeat_clears_suspicion() -> None:
    subject = detector()
    last = beat(subject, 50)
    assert subject.suspects(last + 30) == {NODE}
    subject.record_arrival(NODE, last + 30)
    assert not subject.suspects(last + 30.5)


def test_downtime_is_excluded_from_the_interval_statistics() -> None:
    subject = detector()
    last = 0.0
    for _ in range(5):
        last = beat(subject, 4, start=last + 20.0)
    assert detection_seconds(subject, last) < 4.0


def test_the_wait_for_the_first_heartbeat_is_excluded_too() -> None:
    subject = detector()
    assert detection_seconds(subject, beat(subject, 6, start=2.5)) < 3.0


def test_sampled_arrivals_give_the_same_detection_time() -> None:
    subject, exact = detector(), detector()
    rng = random.Random(4)
    last = 0.0
    for check in range(1, 200):
        last = check * 0.5 - rng.uniform(0, 0.1)
        subject.record_arrival(NODE, last)
    assert detection_seconds(subject, last) == pytest.approx(detection_seconds(exact, beat(exact, 200)), abs=0.3)


def test_samples_outside_the_window_are_dropped() -> None:
    subject, new = detector(), detector()
    last = beat(subject, 50, interval=2.0)
    assert detection_seconds(subject, last) > 3.4
    last = beat(subject, SUSPICION_WINDOW_COUNT, start=last)
    assert detection_seconds(subject, last) == pytest.approx(detection_seconds(new, beat(new, SUSPICION_WINDOW_COUNT)), abs=0.02)


def test_running_sums_do_not_drift() -> None:
    rng = random.Random(3)
    subject = detector()
    now = 1e9
    subject.watch([], now)
    subject.watch([NODE], now)
    for _ in range(20_000):
        now += rng.uniform(0.5, 0.6)
        subject.record_arrival(NODE, now)
    assert 1.5 < detection_seconds(subject, now) < 2.5


def test_local_pause_does_not_count_as_silence() -> None:
    subject = detector()
    last = beat(subject, 50)
    subject.discount_stall(60.0)
    assert not subject.suspects(last + 60.5)
    assert subject.suspects(last + 63.0)


def test_traffic_that_is_read_after_a_local_pause_is_not_moved_into_the_future() -> None:
    subject = detector()
    now = beat(subject, 50) + 60.0
    (node,) = subject.suspects(now)
    subject.record_arrival(node, now)
    subject.discount_stall(60.0, now)
    assert (subject.suspects(now + 0.5), subject.suspects(now + 3.0)) == (set(), {node})


def test_out_of_order_heartbeats_are_ignored() -> None:
    subject = detector()
    last = beat(subject, 50)
    subject.record_arrival(NODE, last - 1)
    assert 1.8 < detection_seconds(subject, last) < 2.5


def test_only_watched_nodes_are_suspected() -> None:
    subject = detector()
    beat(subject, 5)
    subject.record_arrival(9, 100.0)
    assert subject.suspects(100.0) == {NODE}
    subject.watch([9], 100.0)
    assert subject.phi(NODE, 200.0) == 0.0
    assert subject.suspects(101.0) == frozenset()
    subject.watch([NODE, 9], 101.0)
    assert subject.suspects(102.0) == frozenset()


def test_a_young_cluster_detects_a_failure_as_fast_as_an_old_one() -> None:
    young, old = detector(), detector()
    assert detection_seconds(young, beat(young, 5)) == detection_seconds(old, beat(old, 200))


def test_the_time_of_the_next_suspicion_is_known_in_advance() -> None:
    subject = detector()
    due = subject.next_suspicion(beat(subject, 20))
    assert (subject.suspects(due - 0.001), subject.suspects(due + 0.001)) == (frozenset(), {NODE})
    assert subject.next_suspicion(due + 0.001) == math.inf
