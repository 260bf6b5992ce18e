"""When changes that a storage node refuses are brought again."""

from __future__ import annotations

from itertools import pairwise

from twisted.internet.task import Clock

from hypercache.limits import STORAGE_REFUSED_COUNT, STORAGE_REFUSED_SECONDS
from hypercache.storage_tier.write_behind.rejected import RejectedChanges


class Tier:
    """Takes what is brought again, or refuses it after some seconds."""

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


def test_a_record_that_is_refused_for_good_is_tried_ever_more_seldom():
    for refusal_seconds in (0, 5):
        tier = Tier(refusal_seconds)
        tier.rejected.add(1, 1)
        tier.run(2000)
        pauses = [later - earlier for earlier, later in pairwise(tier.rounds)]
        assert tier.rounds[0] == 1
        assert pauses == sorted(pauses)
        assert pauses[-1] == STORAGE_REFUSED_SECONDS + refusal_seconds


def test_many_that_were_refused_for_a_while_are_all_taken_soon_after():
    tier = Tier()
    for number in range(20 * STORAGE_REFUSED_COUNT):
        tier.rejected.add(number, 1)
    tier.run(10)
    tier.refusing = False
    tier.run(45)
    assert not tier.rejected


def test_a_refusal_long_after_the_last_one_is_tried_again_soon():
    tier = Tier()
    tier.rejected.add(1, 1)
    tier.run(2000)
    tier.refusing = False
    tier.run(3 * STORAGE_REFUSED_SECONDS)
    tier.rejected.add(2, 1)
    tier.run(1)
    assert not tier.rejected
