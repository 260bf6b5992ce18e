"""Retry schedule for changes that a storage node rejected."""

from itertools import pairwise

from twisted.internet.task import Clock

from hypercache.storage_tier.write_behind._limits import STORAGE_REFUSED_COUNT, STORAGE_REFUSED_SECONDS
from hypercache.storage_tier.write_behind.rejected import RejectedChanges


class Tier:
    """Fake tier that accepts retries, or rejects them after a delay."""

    def __init__(self, refusal_seconds=0.0):
        self.clock = Clock()
        self.rejected = RejectedChanges(self._bring, clock=self.clock)
        self.refusing = True
        self.rounds = []
        self._refusal_seconds = refusal_seconds

    def _bring(self, numbers):
        self.rounds.append(self.clock.seconds())
        for number in numbers:
            self.rejected.drop(number)
            if self.refusing:
                self.clock.callLater(self._refusal_seconds, self.rejected.add, number, 1)

    def run(self, seconds):
        self.clock.pump([1.0] * int(seconds))


def test_permanently_rejected_record_is_retried_with_backoff():
    for refusal_seconds in (0, 5):
        tier = Tier(refusal_seconds)
        tier.rejected.add(1, 1)
        tier.run(2000)
        pauses = [later - earlier for earlier, later in pairwise(tier.rounds)]
        assert tier.rounds[0] == 1
        assert pauses == sorted(pauses)
        assert pauses[-1] == STORAGE_REFUSED_SECONDS + refusal_seconds


def test_many_rejected_records_are_delivered_soon_after_recovery():
    tier = Tier()
    for number in range(20 * STORAGE_REFUSED_COUNT):
        tier.rejected.add(number, 1)
    tier.run(10)
    tier.refusing = False
    tier.run(45)
    assert not tier.rejected


def test_backoff_resets_after_a_long_time_without_rejections():
    tier = Tier()
    tier.rejected.add(1, 1)
    tier.run(2000)
    tier.refusing = False
    tier.run(3 * STORAGE_REFUSED_SECONDS)
    tier.rejected.add(2, 1)
    tier.run(1)
    assert not tier.rejected
