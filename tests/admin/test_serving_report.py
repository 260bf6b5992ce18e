"""What ``status`` and ``doctor`` say about the decisions of `Serving`."""

import copy

import pytest

from hypercache.admin._limits import HEALTH_REASON_SECONDS
from hypercache.admin.diagnosis import diagnose
from hypercache.admin.health import assess
from hypercache.admin.serving_report import serving_report
from hypercache.serving import REASONS, Event, Request, Serving, StoreKind
from hypercache.serving.reasons import LOG_BLOCKED
from tests.admin.test_cluster_report import HEALTHY
from tests.admin.test_diagnosis import member
from tests.harness.simulated import SimulatedCluster
from tests.serving.test_faults import LOCK, cut_off

BOTH_SIDES = "both sides of a network partition accept writes to these stores: "


def health_after(*events, seconds=0.01, state="up"):
    serving, cluster = Serving(), copy.deepcopy(HEALTHY)
    for event in events:
        serving.record(event, 100.0, "70")
    cluster["members"][0]["state"] = state
    cluster["members"][0]["report"] |= {
        "serving": serving_report(serving, {}, 100.0 + seconds),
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


@pytest.mark.parametrize("event", [Event.VIEW_DOUBTED, Event.LEADER_LOST, Event.MAJORITY_SILENT])
def test_a_brief_reason_is_shown_but_leaves_the_cluster_healthy(event):
    verdict, lines, texts = health_after(event)
    assert (verdict, len(lines)) == ("healthy", len(texts))


@pytest.mark.parametrize("event", [Event.STALLED, Event.STOPPING])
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


@pytest.mark.parametrize("event", [Event.FORK_FOUND, Event.DUPLICATE_FOUND, Event.CLOCK_AHEAD, Event.CUT_OFF])
def test_a_fault_is_a_warning_at_once(event):
    assert health_after(event)[0] == "degraded"


def test_a_node_that_sends_no_reasons_is_still_reported_as_not_ready():
    cluster = copy.deepcopy(HEALTHY)
    cluster["members"][0]["report"]["not_ready"] = "it is stopping"
    assert [each["text"] for each in assess(cluster)["reasons"]] == ["n1 is not ready: it is stopping"]
    assert health_after(Event.STOPPING)[1] == ["n1 is not ready: it is stopping"]


def partition_findings(*reports):
    members = [member(number) for number in range(len(reports))]
    for each, report in zip(members, reports, strict=True):
        each["report"] |= {"serving": report} if report else {}
    return list(diagnose({"members": members, "replicas": len(members)}))


def reports_of(cluster):
    return [cluster.world.machines[number].node.sharding.serving_report() for number in cluster.running()]


@pytest.mark.medium
def test_doctor_names_the_stores_that_a_node_without_a_majority_really_serves():
    cluster = SimulatedCluster(3)
    for name, *options in [("locks", "SHARDING", "off"), ("ledger", "LEVEL", "raft"), ("accounts", "LEVEL", "quorum"), ("pages",)]:
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", name, *options) == b"OK"
    assert cluster.ask(1, "EVAL", LOCK, 1, "earlier", 1) == 1
    cluster.run(1.0)
    ((severity, text, advice),) = partition_findings(*reports_of(cluster))
    assert severity == "notice" and "HYPERCACHE.STORE SET <store> SHARDING off" in advice
    assert text == f"{BOTH_SIDES}default, db1, pages; in default, scripts can write only on the side of the majority"
    cut_off(cluster, 3)
    assert [cluster.client(3, store).ask("SET", "lock", 1, "NX") for store in ("default", "db1", "pages")] == [b"OK"] * 3
    assert "cut off" in [each["name"] for each in reports_of(cluster)[2]["reasons"]]


@pytest.mark.parametrize(("size", "setting"), [(1, "serve"), (2, "refuse"), (3, "refuse")])
def test_doctor_names_no_store_if_only_one_side_can_serve(size, setting):
    assert partition_findings(*reports_of(SimulatedCluster(size, f"cluster.on_partition={setting}"))) == []


def test_sharding_off_does_not_protect_two_nodes():
    ((_, text, advice),) = partition_findings(*reports_of(SimulatedCluster(2, "cluster.sharding=off")))
    assert text == f"{BOTH_SIDES}default, db1" and "add a third node" in advice


def test_doctor_promises_nothing_about_scripts_while_a_report_is_missing():
    report = serving_report(Serving(), {"default": StoreKind.SCRIPTED}, 0.0)
    assert [text for _, text, _ in partition_findings(report, report, None)] == [f"{BOTH_SIDES}default"]
    assert partition_findings(None, None, None) == []


def test_consecutive_databases_are_listed_as_a_range():
    names = ["pages", "a", "default", *(f"db{number}" for number in range(1, 16) if number != 3)]
    report = serving_report(Serving(), dict.fromkeys(names, StoreKind.SHARDED), 0.0)
    assert partition_findings(report, report, report)[0][1] == f"{BOTH_SIDES}default, db1, db2, db4 to db15, a, pages"
