"""Exponential backoff."""

import random

from hypercache.backoff import Backoff


def test_delay_doubles_up_to_the_limit():
    assert [Backoff(0.25, 3).delay(retries) for retries in (0, 1, 2, 3, 4, 10**9)] == [0.25, 0.5, 1, 2, 3, 3]


def test_jitter_spreads_over_the_upper_half():
    rng = random.Random(1)
    delays = [Backoff(1, 100).jittered(3, rng) for _ in range(200)]
    assert 4 <= min(delays) < 4.5
    assert 7.5 < max(delays) <= 8
