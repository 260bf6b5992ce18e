"""The configuration checks of ``hypercache doctor``."""

from operator import attrgetter

import pytest

from hypercache.admin.diagnosis import SHARED_SETTINGS, diagnose
from hypercache.config import Settings
from hypercache.config.sections import secret_names

GIB = 1 << 30
DAY = 86_400


def member(number, **changes):
    report = {
        "host": f"host-{number}",
        "clock_ms": 0,
        "memory": {"used": GIB, "maxmemory": 2 * GIB, "cgroup_limit": 0, "system": 8 * GIB},
        "limits": {"open_files": 65536, "max_clients": 10_000},
        "disk": {"free": 50 * GIB, "total": 100 * GIB},
        "settings": {"persistence.mode": "log"},
        "unprotected_ports": [],
        "forwarding": {"requests_per_second": 0, "forwarded_per_second": 0},
        "expiry": {"security.key_file": {"expires_at": 300 * DAY}},
    }
    report |= {key: report[key] | value if isinstance(value, dict) else value for key, value in changes.items()}
    return {"id": number, "name": f"n{number}", "type": "cache", "vnodes": 128, "address": f"a{number}:1", "report": report}


def findings(*members, **more):
    return [f"{severity}: {text}" for severity, text, _ in diagnose({"members": members, "replicas": 3, **more})]


@pytest.mark.parametrize(("ms", "cpu_ms", "advice"), [(99, 99, []), (100, 50, ["see"]), (100, 49, ["it"])])
def test_long_pause_is_told_from_a_starved_machine(ms, cpu_ms, advice):
    paused = member(3)
    paused["report"]["longest_pause"] = {"event": "snapshot", "ms": ms, "cpu_ms": cpu_ms, "age_seconds": 7}
    found = list(diagnose({"members": [member(1), member(2), paused], "replicas": 3}))
    assert [each.split()[0] for _, _, each in found] == advice
    assert {each[:2] for each in found} <= {("notice", f"n3 paused for 100 ms in snapshot, 7 s ago, with {cpu_ms} ms of CPU time")}


def test_long_work_on_a_starved_machine_gets_both_pieces_of_advice():
    paused = member(3)
    paused["report"]["longest_pause"] = {"event": "command", "ms": 4000, "cpu_ms": 1000, "age_seconds": 7}
    [(_, _, advice)] = diagnose({"members": [member(1), member(2), paused], "replicas": 3})
    assert "mostly waiting" in advice
    assert "SLOWLOG GET" in advice


def test_sound_cluster_has_no_findings():
    assert findings(member(1), member(2), member(3, limits={"max_clients": 100})) == []


@pytest.mark.parametrize(
    ("changes", "expected"),
    [
        ({"host": "host-1"}, "warning: the 3 copies of each key are in only 2 zones"),
        ({"settings": {"persistence.mode": "none"}}, "warning: persistence.mode differs: log on n1, n2; none on n3"),
        ({"memory": {"cgroup_limit": 2 * GIB}}, "warning: maxmemory of n3 is 100% of its memory limit"),
        ({"memory": {"limit": 2900 << 20}}, "warning: maxmemory of n3 is 71% of its memory limit"),
        ({"memory": {"maxmemory": 0, "cgroup_limit": GIB}}, "warning: n3 has no maxmemory"),
        ({"memory": {"maxmemory": 0}}, "notice: n3 has no maxmemory"),
        ({"limits": {"open_files": 1024, "max_clients": 736}}, "warning: n3 accepts only 736 clients"),
        ({"disk": {"free": 9 * GIB}}, "warning: the disk of n3 has only 9,216 MiB free"),
        ({"disk": {"free": GIB // 2, "total": GIB}}, "warning: the disk of n3 has only 512 MiB free"),
        ({"unprotected_ports": ["resp"]}, "warning: other machines can reach resp.listen of n3"),
        ({"expiry": {"security.key_file": {"expires_at": 30 * DAY}}}, "notice: security.key_file of n3 expires in 30 days"),
    ],
)
def test_each_problem_is_one_finding(changes, expected):
    (finding,) = findings(member(1), member(2), member(3, **changes))
    assert finding.startswith(expected)


def test_node_within_the_limit_of_its_machine_needs_no_maxmemory():
    assert findings(member(1), member(2), member(3, memory={"maxmemory": 0, "limit": 7 * GIB})) == []


def test_timeouts_that_follow_from_a_differing_one_are_not_listed():
    nodes = [member(number, settings={"cluster.failover_after": number, "replication.lease": number}) for number in (1, 2, 3)]
    assert findings(*nodes) == ["warning: cluster.failover_after differs: 1 on n1; 2 on n2; 3 on n3"]


def test_unsharded_store_is_reported_if_it_leaves_nodes_unused():
    unsharded = [{"name": "default", "nodes": 3}]
    assert findings(*map(member, range(3)), unsharded=unsharded) == []
    assert "uses only 3 of 4 nodes" in findings(*map(member, range(4)), unsharded=unsharded)[0]


def test_reported_settings_exist_and_are_not_secret():
    assert len(attrgetter(*SHARED_SETTINGS)(Settings())) == len(SHARED_SETTINGS)
    assert not set(SHARED_SETTINGS) & set(secret_names())
