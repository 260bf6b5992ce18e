"""`/cluster`, the metrics that it shares, and the commands that print it."""

import copy
import json
from pathlib import Path
from types import SimpleNamespace

import msgspec
import pytest
import pytest_twisted
from click.testing import CliRunner
from cryptography.x509 import load_pem_x509_certificate
from twisted.internet.defer import gatherResults
from twisted.internet.task import Clock
from twisted.internet.threads import deferToThread

from hypercache.admin.health import assess
from hypercache.admin.traffic import Traffic, TrafficHistory, summarize
from hypercache.cli import main
from hypercache.config import TLSSettings
from hypercache.net.auth.credentials import Keyring, NodeCredential
from hypercache.net.auth.hmac import SharedKeyProvider
from hypercache.net.tls.port import port_tls
from hypercache.replication.lag import LagMonitor
from hypercache.replication.send_window import SendWindow
from hypercache.roles.process.resources import cgroup_memory_limit
from hypercache.version import __version__
from tests.certificates import TestAuthority
from tests.net.peers.secured.nodes import credential, hmac


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_one_admin_port_reports_on_all_members(cluster, tmp_path):
    key = credential()
    first, second = await cluster(2, "memory.maxmemory=64mb", *hmac(tmp_path / "keys", key))
    for number in range(20):
        await first.set(f"key:{number}", "value")
    await first.execute("WAIT", 1, 0)
    report = await second.json("/cluster")
    assert {member["id_str"] for member in report["members"]} == {str(each.service.identity.node_id) for each in (first, second)}
    reports = [member["report"] for member in report["members"]]
    assert [(each["version"], each["keys"], each["memory"]["maxmemory"]) for each in reports] == [(__version__, 20, 64 << 20)] * 2
    assert sum(each["stores"]["default"]["primary_keys"] for each in reports) == 20
    assert reports[0]["expiry"] == {"security.key_file": {"expires_at": int(key.valid_to)}}
    assert all(each["serving"]["reasons"] == [] for each in reports)
    metrics = (await second.http("/metrics"))[2].decode()
    assert "hypercache_raft_has_leader 1.0\n" in metrics and "hypercache_has_majority 1.0\n" in metrics
    assert f'hypercache_replication_lag_seconds{{member="n1",member_id="{first.service.identity.node_id}"}}' in metrics

    collect = second.service.admin_port.cluster.collect
    one, other = await gatherResults([collect(), collect()])
    assert one is other

    async def run(*arguments):
        result = await deferToThread(CliRunner().invoke, main, [*arguments, "--admin", second.admin])
        assert result.exit_code == 0, result.output
        return result.output

    assert [__version__, "20"] in [line.split()[3:5] for line in (await run("status")).splitlines()]
    assert (await run("top", "--count", "2", "--interval", "0.1")).count("20 keys") == 2
    assert json.loads(await run("top", "--count", "1", "--json"))["cluster_id"] == report["cluster_id"]

    link = second.service.cluster_port.link_to(first.service.identity.node_id)
    link.extended = False
    errors = {member["name"]: member["report_error"] for member in (await second.json("/cluster"))["members"]}
    assert errors == {"n1": "base peer", "n2": ""}
    assert "(base peer)" in await run("status")
    link.extended = True


HEALTHY = {
    "node": {"name": "n1", "role": "leader"},
    "leader": 1,
    "majority": True,
    "plan": None,
    "members": [
        {
            "id": 1,
            "name": "n1",
            "state": "up",
            "lag_seconds": 0.2,
            "clock_offset_ms": 1500,
            "round_trip_ms": 2000,
            "report_error": "no response",
            "report": {
                "version": "1",
                "not_ready": "",
                "clock_ms": 0,
                "slots": {"unserved": 0},
                "persistence": {"error": ""},
                "memory": {"policy": "none", "used": 50, "maxmemory": 100, "rss": 70, "cgroup_limit": 0},
                "expiry": {"resp_tls.ca": {"expires_at": 15 * 86_400}},
            },
        }
    ],
}


@pytest.mark.parametrize(
    ("path", "value", "verdict", "reason"),
    [
        ("majority", False, "unavailable", "n1 cannot reach a majority of the voters"),
        ("leader", 0, "unavailable", "the cluster has no leader"),
        ("members/0/report/slots/unserved", 1200, "unavailable", "1,200 slots have no primary"),
        ("plan", {"reason": "n2 joined"}, "healthy", "rebalancing: n2 joined"),
        ("members/0/state", "unknown", "degraded", "n1 is unreachable"),
        ("members/0/lag_seconds", 7, "degraded", "n1 has a replication lag of 7 s"),
        ("members/0/round_trip_ms", 2, "degraded", "the clock of n1 is 1.5 s ahead"),
        ("members/0/report", None, "degraded", "n1 does not respond"),
        ("members/0/report/persistence/error", "disk full", "degraded", "n1 cannot persist its data: disk full"),
        ("members/0/report/memory/used", 99, "degraded", "n1 uses 99% of maxmemory and has no eviction policy"),
        ("members/0/report/memory/cgroup_limit", 70, "degraded", "n1 uses 100% of its memory limit"),
        ("members/0/report/clock_ms", 12.5 * 86_400_000, "degraded", "resp_tls.ca of n1 expires within 3 d"),
    ],
)
def test_each_fault_has_a_verdict_and_a_reason(path, value, verdict, reason):
    assert assess(HEALTHY) == {"verdict": "healthy", "reasons": []}
    report = target = copy.deepcopy(HEALTHY)
    *parents, name = path.split("/")
    for parent in parents:
        target = target[int(parent) if parent.isdigit() else parent]
    target[name] = value
    health = assess(report)
    assert (health["verdict"], [each["text"] for each in health["reasons"]]) == (verdict, [reason])


def test_a_worker_does_not_repeat_the_reasons_of_its_proxy():
    def reasons(proxy_state):
        proxy = HEALTHY["members"][0] | {"id": 2, "name": "p", "state": proxy_state}
        worker = proxy | {"id": 3, "name": "p-w1", "state": "down", "worker_of": 2}
        return [each["text"] for each in assess(HEALTHY | {"members": [proxy, worker]})["reasons"]]

    assert (reasons("down"), reasons("up")) == (["p is down"], ["p-w1 is down"])


def test_lag_grows_only_while_earlier_changes_are_unacknowledged():
    feed = SimpleNamespace(waiting=0, overflowed=False, window=SendWindow(10))
    peer = SimpleNamespace(feed=feed, link=object())
    clock = iter(number // 2 for number in range(100))
    monitor = LagMonitor({7: peer}, lambda: next(clock))

    def lag(*in_flight, waiting=0):
        feed.window.requests, feed.waiting = dict.fromkeys(in_flight), waiting
        return monitor.lags()[7]

    assert [lag(), lag(1), lag(2, 3), lag(4)] == [0, 0, 0, 0]
    assert [lag(4, 5), lag(4, 5, waiting=9)] == [1, 2]
    peer.link = None
    assert [lag(waiting=11), lag(waiting=11)] == [3, 4]
    peer.link = object()
    assert [lag(6, waiting=3), lag(7), lag(8)] == [5, 6, 0]


def test_traffic_history_has_one_rate_per_interval():
    now, counters = 100.0, Traffic(durations=(0, 0, 0))
    history = TrafficHistory(lambda: counters, lambda: now)
    now, counters = 102.0, Traffic(200, 30, 10, (0, 0, 200), errors=6)
    assert summarize(history.latest(1) * 2)["requests_per_second"] == 200
    assert summarize(history.latest(1))["hit_ratio"] == 0.75
    assert summarize([*history.latest(1), msgspec.convert([1, 1, 1, []], Traffic)])["errors_per_second"] == 3
    assert summarize(history.latest(1))["p50_ms"] == 10e-6
    now, counters = 106.0, Traffic(durations=(0, 0, 0))
    assert [each.requests for each in history.latest(9)] == [0, 0, 100]
    assert summarize(history.latest(1))["p99_ms"] is None


@pytest.mark.parametrize(
    ("periods", "end"), [([(0, 200), (150, 900)], 900), ([(0, 200), (300, 900)], 200), ([(0, 50)], 50), ([(0, 9), (80, 120)], 120)]
)
def test_a_gap_between_keys_counts_as_expiry(periods, end):
    keys = Keyring(NodeCredential(str(begin), 0, bytes(32), begin, until) for begin, until in periods)
    assert SharedKeyProvider(lambda: keys, 1, lambda: 100, skew=5).usable_until() == end


@pytest.mark.parametrize(
    ("membership", "files", "limit"),
    [
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "4096", "memory.max": "8192"}, 4096),
        ("0::/a", {"a/memory.max": "8192", "a/memory.high": "4096", "memory.high": "max"}, 4096),
        ("5:cpu:/x\n4:memory:/host/path", {"memory/memory.limit_in_bytes": "2048"}, 2048),
        ("4:memory:/", {"memory/memory.limit_in_bytes": "9223372036854771712"}, 0),
    ],
)
def test_the_lowest_cgroup_limit_applies(tmp_path, membership, files, limit):
    for name, text in {"proc/self/cgroup": membership, **{f"sys/fs/cgroup/{name}": text for name, text in files.items()}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(f"{text}\n")
    assert cgroup_memory_limit(tmp_path) == limit


def test_a_port_reports_when_its_certificates_expire(tmp_path):
    files = TestAuthority(tmp_path).node(1)
    paths = {"certificate": files.certificate, "ca": files.ca}
    settings = TLSSettings(certificate=str(files.certificate), key=str(files.key), ca=str(files.ca), clients="require")
    assert port_tls(settings, "resp_tls", clock=Clock()).expiry_dates() == {
        f"resp_tls.{name}": load_pem_x509_certificate(Path(path).read_bytes()).not_valid_after_utc.timestamp()
        for name, path in paths.items()
    }
