"""The decisions of `Serving` reach the parts that commands pass through."""

import pytest

from hypercache.cluster.serving.gates import gate_slots
from hypercache.serving import Event, Serving


class Groups:
    holding = False

    def hold(self):
        self.holding = True

    def release(self):
        self.holding = False


@pytest.mark.parametrize(
    ("events", "has_slots"),
    [
        ((Event.STALLED,), False),
        ((Event.FORK_FOUND,), False),
        ((Event.FORK_FOUND, Event.STALLED, Event.VIEW_CONFIRMED), False),
        ((Event.DUPLICATE_MEMBER_FOUND,), False),
        ((Event.DUPLICATE_FOUND,), True),
        ((Event.OLD_DATA_FOUND,), False),
        ((Event.OLD_DATA_FOUND, Event.LEVEL_RAISED), True),
    ],
)
def test_the_engines_have_slots_only_while_reads_are_served(events, has_slots):
    serving, groups = Serving(), Groups()
    gate_slots(serving, groups)
    for now, event in enumerate(events):
        serving.record(event, now)
    assert groups.holding is not has_slots
