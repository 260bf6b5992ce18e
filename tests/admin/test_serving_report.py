"""What ``status`` and ``doctor`` say about the decisions of `Serving`."""

import copy

import pytest

from hypercache.admin._limits import HEALTH_REASON_SECONDS
from hypercache.admin._losses import store_list
from hypercache.admin.health import assess
from hypercache.admin.serving_report import serving_report
from hypercache.serving import REASONS, Event, Request, Serving, StoreKind
from hypercache.serving.reasons import LOG_BLOCKED
from tests.admin.test_cluster_report import HEALTHY


def health_after(*events, seconds=0.01, state="up"):
    serving, cluster = Serving(), copy.deepcopy(HEALTHY)
    for event in events:
        serving.record(event, 100.0, "70")
    cluster["members"][0]["state"] = state
    cluster["members"][0]["report"] |= {
        "serving": serving_report(serving, 100.0 + seconds),
        "not_ready": serving.decide(StoreKind.NONE, Request.PROBE).text,
    }
    health = assess(cluster)
    return health["verdict"], [each["text"] for each in health["reasons"]], set(serving.texts().values())


@pytest.mark.parametrize("state", ["up", "down"])
@pytest.mark.parametrize("reason", [each for each in REASONS if each is not LOG_BLOCKED], ids=lambda reason: reason.name)
def test_each_lasting_reason_is_a_warning_that_is_shown_once(reason, state):
    verdict, lines, texts = health_after(reason.set_by[0], seconds=HEALTH_REASON_SECONDS, state=state)
    assert verdict == "degraded"
    assert sorted(line.partition(": ")[2] for line in lines if line != "n1 is down") == sorted(texts)


def test_a_blocked_log_concerns_the_whole_cluster():
    verdict, lines, texts = health_after(Event.LOG_BLOCKED)
    assert (verdict, lines) == ("unavailable", list(texts))


@pytest.mark.parametrize("event", [Event.VIEW_DOUBTED, Event.LEADER_LOST, Event.MAJORITY_LATE])
def test_a_brief_reason_is_shown_but_leaves_the_cluster_healthy(event):
    verdict, lines, texts = health_after(event)
    assert (verdict, len(lines)) == ("healthy", len(texts))


@pytest.mark.parametrize("event", [Event.STALLED, Event.STOPPING, Event.CONFIRMATION_FAILED])
def test_a_node_that_is_briefly_not_ready_degrades_the_cluster(event):
    assert health_after(event)[0] == "degraded"


@pytest.mark.parametrize("state", ["up", "joining", "leaving"])
def test_a_node_that_is_not_ready_degrades_the_cluster_in_any_state(state):
    cluster = copy.deepcopy(HEALTHY)
    cluster["members"][0]["state"] = state
    cluster["members"][0]["report"]["not_ready"] = "it is catching up"
    health = assess(cluster)
    assert (health["verdict"], health["reasons"][0]["text"]) == ("degraded", "n1 is not ready: it is catching up")


@pytest.mark.parametrize(("ring", "verdict"), [([1, 2], "degraded"), ([1], "healthy"), ([2, 3], "healthy")])
def test_a_ring_member_that_is_not_in_sync_degrades_the_cluster_without_a_report(ring, verdict):
    member = HEALTHY["members"][0] | {"level": False, "report": None, "report_error": "no link"}
    assert assess(HEALTHY | {"ring": [{"id": each} for each in ring], "members": [member]})["verdict"] == verdict


@pytest.mark.parametrize("event", [Event.FORK_FOUND, Event.DUPLICATE_FOUND, Event.CLOCK_DIFFERS, Event.CUT_OFF])
def test_a_fault_is_a_warning_at_once(event):
    assert health_after(event)[0] == "degraded"


def test_a_node_that_sends_no_reasons_is_still_reported_as_not_ready():
    cluster = copy.deepcopy(HEALTHY)
    cluster["members"][0]["report"]["not_ready"] = "it is stopping"
    assert [each["text"] for each in assess(cluster)["reasons"]] == ["n1 is not ready: it is stopping"]
    assert health_after(Event.STOPPING)[1] == ["n1 is not ready: it is stopping"]


def test_consecutive_databases_are_listed_as_a_range():
    names = ["pages", "a", "default", *(f"db{number}" for number in range(1, 16) if number != 3)]
    assert store_list(names) == "default, db1, db2, db4 to db15, a, pages"
