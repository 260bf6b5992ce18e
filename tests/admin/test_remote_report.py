"""A standby cluster in the health verdict, `doctor`, `/metrics` and INFO."""

import re
from types import SimpleNamespace

import pytest
import pytest_twisted
from click.testing import CliRunner
from msgspec.structs import asdict, replace

from hypercache.admin.diagnosis import _remotes
from hypercache.admin.health import assess, remote_reasons
from hypercache.admin.prometheus import Exposition
from hypercache.admin.remotes import format_duration, remote_stats, remotes_of
from hypercache.cli import main
from hypercache.cluster_state.remotes import hold_reason
from hypercache.cluster_state.state import ControlState, Remote, Role
from hypercache.config import Settings
from hypercache.errors import AuthenticationError
from hypercache.net.metrics import MessageMetrics
from hypercache.wire.messages import SCHEMA
from tests.admin.sample_stats import SAMPLE_STATS
from tests.admin.test_cluster_report import HEALTHY
from tests.certificates import TestAuthority
from tests.cli.test_remote import RAFT_STORE, SOURCE, STANDBY
from tests.net.sockets import until
from tests.resp.exchange import EngineClient


def cluster_with(*reports_by_node):
    (node,) = HEALTHY["members"]
    reports = (node["report"] | {"remotes": remote_stats(each)} for each in reports_by_node)
    return HEALTHY | {"members": [node | {"id": number, "report": report} for number, report in enumerate(reports, 1)]}


@pytest.mark.parametrize(
    ("changes", "verdict", "text", "advice"),
    [
        (
            {"state": "syncing", "syncing_slots": 1200, "lag_ms": 9000},
            "healthy",
            "is syncing; slots left: 1,200",
            "status dr --wait",
        ),
        ({"lag_ms": 7500}, "degraded", "has a replication lag of 7.5 s", "remote.rate"),
        ({"state": "offline", "reason": "why"}, "degraded", "is offline, with a lag of 0 ms: why", "hypercache remote remove dr"),
        (
            {"state": "offline", "role": "standby"},
            "degraded",
            "is offline, with a lag of 0 ms",
            "hypercache remote promote dr --force",
        ),
        ({"state": "full", "lag_ms": 61_000}, "degraded", "is full, with a lag of 1 min 1 s", "CONFIG SET maxmemory"),
        ({"state": "held", "reason": "why", "complete_ms": 0}, "degraded", "is held: why", "remove that cause"),
    ],
)
def test_a_problem_has_one_reason_for_all_stores_and_nodes(changes, verdict, text, advice):
    reports = [replace(SOURCE, **changes), replace(SOURCE, store="db1", **changes), RAFT_STORE]
    health = assess(cluster_with(reports, reports))
    (reason,) = health["reasons"]
    assert (health["verdict"], reason["text"]) == (verdict, f"remote dr {text}")
    assert advice in reason["advice"]


def test_a_problem_of_some_stores_names_them():
    health = assess(cluster_with([SOURCE, replace(SOURCE, store="db1", state="full"), replace(SOURCE, name="other")]))
    assert [each["text"] for each in health["reasons"]] == ["remote dr (store db1) is full, with a lag of 0 ms"]


def test_the_leaders_figures_are_preferred():
    cluster = cluster_with([], [replace(SOURCE, epoch=2)], [replace(SOURCE, epoch=3)])
    assert [remotes_of(cluster | {"leader": leader})[0]["epoch"] for leader in (0, 2, 3)] == [2, 2, 3]
    assert remotes_of(HEALTHY) == []


def test_only_doctor_names_read_only_stores_and_those_that_are_not_copied():
    cluster = cluster_with([STANDBY, RAFT_STORE])
    assert assess(cluster)["reasons"] == []
    assert [text for _, text, _ in _remotes(cluster)] == [
        "this cluster is the standby of remote dr, and refuses writes to store default",
        "remote dr does not copy store ledger: level raft",
    ]
    assert list(_remotes(cluster_with([SOURCE]))) == []


def test_metrics_have_the_remote_and_the_store_as_labels():
    stats = SAMPLE_STATS | {"remotes": remote_stats([replace(SOURCE, state="held", lag_ms=1500)])}
    body = Exposition(MessageMetrics(SCHEMA), lambda: stats).render("")[0].decode()
    for name, value in {"held": 1.0, "in_sync": 0.0, "is_source": 1.0, "copied": 1.0, "lag_seconds": 1.5}.items():
        assert f'hypercache_remote_{name}{{remote="dr",store="default"}} {value}\n' in body


def test_info_has_a_line_per_store_without_the_free_text():
    client = EngineClient()
    client.session.server.cluster.remotes = SimpleNamespace(reports=lambda: [replace(SOURCE, reason="a, b")])
    client.session.server.stats.sections["replication"] = dict
    assert (
        b"remote_stores:1\r\nremote_store0:name=dr,store=default,role=source,state=in-sync,epoch=1,lag_ms=0,lag_keys=0,"
        b"syncing_slots=0,sent_bytes=2048,complete_ms=1800000000050\r\n"
    ) in client.run("INFO", "replication")


@pytest.mark.parametrize(
    ("changes", "commands"),
    [({"role": Role.STANDBY, "is_diverged": True}, ["resume dr"]), ({"losses": 1}, ["promote dr --force", "resume dr"])],
)
def test_a_held_remote_is_advised_only_the_commands_for_its_cause(changes, commands):
    reason = hold_reason(ControlState(), replace(Remote("dr", 1, Role.SOURCE, ("a:1",), ()), **changes))
    ((_, text, advice),) = remote_reasons([asdict(replace(SOURCE, state="held", reason=reason))])
    assert re.findall(r"hypercache remote (\w+ dr(?: --force)?)", advice) == commands
    assert ";" not in text


def test_durations_have_at_most_two_units():
    durations = (999, 1000, 59_999, 60_000, 3_660_000, 90_000_000)
    assert list(map(format_duration, durations)) == ["999 ms", "1.0 s", "59.9 s", "1 min 0 s", "1 h 1 min", "1 d 1 h"]


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_the_credentials_of_the_remote_port_are_reported_and_reloaded(cluster, tmp_path):
    def run(*arguments):
        assert CliRunner().invoke(main, list(map(str, arguments))).exit_code == 0

    run("keygen", tmp_path / "keys", "--days=3")
    run("certs", "ca", "--dir", tmp_path)
    run("certs", "remote", "--dir", tmp_path, "--name=a", "--days=3")
    files = {
        "remote.key_file": "keys",
        "remote_tls.certificate": "remote-a.pem",
        "remote_tls.key": "remote-a.key",
        "remote_tls.ca": "ca.pem",
    }
    (node,) = await cluster(1, "remote.listen=0", *(f"{name}={tmp_path / file}" for name, file in files.items()))
    await until(lambda: node.service.parts.cluster.consensus.control.state.members)
    texts = [each["text"] for each in (await node.json("/cluster"))["health"]["reasons"]]
    assert {text.split()[0] for text in texts if "expires within" in text} == {"remote.key_file", "remote_tls.certificate"}
    expiry_dates = node.service.parts.remote_port.expiry_dates
    before = expiry_dates()["remote_tls.certificate"]
    run("certs", "remote", "--dir", tmp_path, "--name=a", "--force")
    node.service.reload(Settings(), Settings())
    assert expiry_dates()["remote_tls.certificate"] > before + 300 * 86_400


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_a_remote_port_without_a_key_checks_the_host_name(cluster, tmp_path):
    files = TestAuthority(tmp_path / "certs").server("localhost")
    tls = [f"remote_tls.{name}={getattr(files, name)}" for name in ("certificate", "key", "ca")]
    (node,) = await cluster(1, "remote.listen=0", *tls)
    remote_port, port = node.service.parts.remote_port, node.service.ports.port_of("remote")
    assert (await remote_port.dial(f"localhost:{port}")).secure
    with pytest.raises(AuthenticationError, match="it names localhost"):
        await remote_port.dial(f"127.0.0.1:{port}")
