"""The table of reasons, and the decisions that follow from it."""

import random
from itertools import product
from pathlib import Path

import pytest

from hypercache.serving import REASONS, Event, Request, Serving, StoreKind, Verdict
from hypercache.serving.document import reason_table

PAGE = Path(__file__).parents[2] / "docs" / "internals" / "consistency.md"
# Each cause, with an event that can follow its end. The test must not take this from the table.
ENDS = {
    Event.DISK_FAILED: (Event.DISKS_WORK,),
    Event.ALL_DISKS_FAILED: (Event.DISKS_WORK,),
    Event.SCRIPT_OVERDUE: (Event.SCRIPT_ENDED,),
    Event.LOG_BLOCKED: (Event.LOG_WRITABLE,),
    Event.STALLED: (Event.VIEW_CONFIRMED, Event.REJOINED),
    Event.VIEW_DOUBTED: (Event.VIEW_CONFIRMED,),
    Event.CONFIRMATION_FAILED: (Event.VIEW_CONFIRMED,),
    Event.MAJORITY_LATE: (Event.VIEW_CONFIRMED,),
    Event.CUT_OFF: (Event.RECONNECTED,),
    Event.LEADER_LOST: (Event.LEADER_FOUND,),
    Event.ELECTION_OVERDUE: (Event.LEADER_FOUND,),
    Event.CLOCK_DIFFERS: (Event.CLOCK_AGREES,),
    Event.OLD_DATA_FOUND: (Event.LEVEL_RAISED,),
}
PERMANENT = {Event.DUPLICATE_FOUND, Event.DUPLICATE_MEMBER_FOUND, Event.FORK_FOUND, Event.STOPPING}


def after(*events):
    serving = Serving()
    for now, event in enumerate(events, 1):
        serving.record(event, now)
    return serving


def test_the_page_has_the_table():
    assert reason_table() in PAGE.read_text()


@pytest.mark.parametrize("seed", range(50))
def test_no_reason_stays_set_once_its_cause_has_ended(seed):
    rng = random.Random(seed)
    events = rng.choices([each for each in Event if each not in PERMANENT], k=rng.randrange(1, 20))
    causes = [each for each in ENDS if each in events]
    rng.shuffle(causes)
    serving = after(*events, *(end for cause in causes for end in ENDS[cause]))
    assert serving.texts() == {}
    assert {serving.decide(*each).verdict for each in product(StoreKind, Request)} == {Verdict.SERVE}


@pytest.mark.parametrize("event", sorted(PERMANENT, key=str))
def test_no_event_clears_a_permanent_reason(event):
    serving = after(event, *(each for ends in ENDS.values() for each in ends))
    assert serving.decide(StoreKind.NONE, Request.PROBE).verdict is Verdict.REFUSE


def test_every_event_but_two_sets_or_clears_a_reason():
    used = {event for reason in REASONS for event in (*reason.set_by, *reason.cleared_by)}
    assert set(Event) - used == {Event.REPLACED}


def test_a_refusal_precedes_a_hold_which_still_applies():
    serving = after(Event.CONFIRMATION_FAILED, Event.CUT_OFF)
    assert serving.decide(StoreKind.RING, Request.READ).verdict is Verdict.REFUSE
    assert serving.holds(StoreKind.RING, Request.READ)


def test_an_election_alone_refuses_nothing():
    assert {after(Event.LEADER_LOST).decide(*each).verdict for each in product(StoreKind, Request)} == {Verdict.SERVE}


def test_listeners_hear_only_of_changes():
    serving, heard = Serving(), []
    serving.changed.subscribe(heard.append)
    for now, (event, detail) in enumerate([(Event.CLOCK_DIFFERS, "70")] * 2 + [(Event.CLOCK_DIFFERS, "80"), (Event.REPLACED, "")]):
        serving.record(event, now, detail)
    assert heard == [Event.CLOCK_DIFFERS] * 2
    assert any(text.startswith("the clock of this node is 80 ") for text in serving.texts().values())


@pytest.mark.parametrize(
    ("events", "verdict"),
    [
        ((), Verdict.SERVE),
        ((Event.REPLACED,), Verdict.SERVE),
        ((Event.STALLED,), Verdict.HOLD),
        ((Event.STALLED, Event.VIEW_CONFIRMED), Verdict.SERVE),
        ((Event.STALLED, Event.REPLACED, Event.VIEW_CONFIRMED), Verdict.REFUSE),
        ((Event.MAJORITY_LATE,), Verdict.HOLD),
        ((Event.CONFIRMATION_FAILED,), Verdict.HOLD),
        ((Event.CONFIRMATION_FAILED, Event.VIEW_CONFIRMED), Verdict.SERVE),
        ((Event.CONFIRMATION_FAILED, Event.CUT_OFF, Event.RECONNECTED, Event.VIEW_CONFIRMED), Verdict.REFUSE),
    ],
)
def test_an_interrupted_request_is_sent_only_if_its_sender_still_waits(events, verdict):
    assert after(*events).decide_interrupted(0) is verdict
    assert after(*events).decide_interrupted(10) is Verdict.SERVE
