"""Probabilistic early refresh of cached values."""

import math
import random

from hypothesis import given
from hypothesis import strategies as st

from hypercache.store.freshness import is_refresh_due

SECONDS = st.floats(0, 1000)


@given(SECONDS, st.floats(0.001, 1000), SECONDS, st.floats(0, 10), st.floats(0, 1, exclude_max=True))
def test_a_stale_value_is_always_due(more: float, ttl: float, delta: float, beta: float, draw: float) -> None:
    assert is_refresh_due(ttl + more, ttl, delta, beta, draw)


@given(st.floats(0, 0.999), SECONDS, st.floats(0, 1, exclude_max=True))
def test_fresh_value_is_never_due_with_zero_beta_or_fetch_time(share: float, delta: float, draw: float) -> None:
    assert not is_refresh_due(100 * share, 100, delta, 0, draw)
    assert not is_refresh_due(100 * share, 100, 0, 1, draw)


def test_value_without_a_ttl_is_never_due() -> None:
    assert not is_refresh_due(1e9, 0, 100, 1, 0.999999)


def test_early_refresh_rate_matches_the_formula() -> None:
    rng = random.Random(1)
    for left in (0.5, 1.0, 3.0):
        due = sum(is_refresh_due(10 - left, 10, 1, 1, rng.random()) for _ in range(20_000)) / 20_000
        assert abs(due - math.exp(-left)) < 0.01
    slow = sum(is_refresh_due(7, 10, 2, 1.5, rng.random()) for _ in range(20_000)) / 20_000
    assert abs(slow - math.exp(-1)) < 0.01
