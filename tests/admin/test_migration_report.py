"""A migration in `/cluster` and in the commands that print it."""

import json

import pytest
import pytest_twisted
import redis
from click.testing import CliRunner
from msgspec.structs import asdict, replace
from rich.console import Console
from twisted.internet.threads import deferToThread

from hypercache.admin.external_replicas import external_replica_stats
from hypercache.admin.health import assess
from hypercache.cli import main
from hypercache.cli.migration_tables import migration_tables
from hypercache.resp.external_replicas import ExternalReplicaReport
from hypercache.roles.wiring import imports
from hypercache.transfer.progress_format import ImportProgress
from tests.admin.test_cluster_report import HEALTHY
from tests.conftest import newer_server, program, redis_server, wait_until
from tests.http_pages import read_page


def printed_rows(**report):
    console = Console(width=200)
    with console.capture() as output:
        console.print(*migration_tables([{"name": "n1", "report": {"imports": []} | report}, {"name": "n2", "report": None}]))
    return [" ".join(line.split()) for line in output.get().splitlines()[1:]]


@pytest.mark.parametrize(
    ("figures", "row"),
    [
        ({}, "- 0 - - 0 0s ago"),
        ({"keys": 1200, "done": 1024, "total": 4096, "rate": 512}, "25% of 4.00K 1,200 512B/s - 0 0s ago"),
        ({"unit": "keys", "done": 11, "total": 10, "left_out": 2}, "100% of 10 keys 0 - - 2 0s ago"),
        ({"lag_bytes": 0, "lag_keys": 0}, "- 0 - 0B 0 0s ago"),
        ({"lag_bytes": 9, "lag_keys": 3, "age_seconds": 40}, "- 0 - 9B, 3 keys 0 40s ago"),
        ({"unit": "keys", "lag_keys": 0, "rate": 2000}, "- 0 2,000 keys/s 0 keys 0 0s ago"),
    ],
)
def test_status_shows_the_figures_that_an_import_has(figures, row):
    assert printed_rows(imports=[asdict(ImportProgress("[red]a", "copying", **figures))]) == [f"[red]a copying {row}"]


@pytest.mark.slow
@pytest_twisted.ensureDeferred
async def test_any_member_reports_a_limited_number_of_imports_and_their_age(cluster, monkeypatch):
    first, second = await cluster(2)
    monkeypatch.setattr(imports, "IMPORT_PROGRESS_MAX_COUNT", 2)
    names = [b"application", *(ImportProgress(f"old-{each}", "following", age_seconds=5).client_name() for each in "abc")]
    url = f"redis://{first.service.ports.address_of('resp')}"
    clients = [await deferToThread(redis.from_url, url, client_name=name, single_connection_client=True) for name in names]
    try:
        reports = {each["name"]: each["report"]["imports"] for each in (await second.json("/cluster"))["members"]}
        assert ([each["source"] for each in reports["n1"]], reports["n2"]) == (["old-a", "old-b"], [])
        result = await deferToThread(CliRunner().invoke, main, ["status", "--admin", second.admin])
        assert ["old-a", "following"] in [line.split()[:2] for line in result.output.splitlines()]
        factory = first.service.clients
        assert imports.import_reports(factory, int(factory.wall() * 1000) + 3_600_000)[0]["age_seconds"] >= 3605
    finally:
        for client in clients:
            client.close()


REPLICA = ExternalReplicaReport("::1", 6379, "online", 9, 5, 2048, 4900, pending_keys=1200, left_out=0, full_copies=2)


def test_replicas_with_one_address_get_distinct_names():
    stats = external_replica_stats([replace(REPLICA, state="disconnected"), REPLICA])
    assert printed_rows(external_replicas=stats) == [
        "[::1]:6379 n1 online 4.9s 2.00K 1,200 0 2",
        "[::1]:6379#2 n1 disconnected 4.9s 2.00K 1,200 0 2",
    ]
    assert [each["online"] for each in stats.values()] == [1, 0]


@pytest.mark.parametrize(
    ("changes", "verdict", "reasons"),
    [
        ([{}], "healthy", []),
        ([{"lag_ms": 7000}], "degraded", ["has a replication lag of 7 s"]),
        ([{"state": "snapshot", "lag_ms": 90_000}], "healthy", ["is receiving a full copy"]),
        ([{"full_copies": 3}], "degraded", ["has needed 3 full copies in the last hour"]),
        ([{"left_out": 1500}], "healthy", []),
        ([{"state": "refused"}], "degraded", ["is refused, because it would lack data"]),
        ([{"state": "disconnected", "lag_ms": 9000}], "degraded", ["has disconnected from n0"]),
        ([{"state": "disconnected"}, {}], "healthy", []),
    ],
)
def test_each_problem_of_an_external_replica_has_a_reason(changes, verdict, reasons):
    (node,) = HEALTHY["members"]
    reports = [node["report"] | {"external_replicas": external_replica_stats([replace(REPLICA, **each)])} for each in changes]
    members = [node | {"id": number, "name": f"n{number}", "report": report} for number, report in enumerate(reports)]
    health = assess(HEALTHY | {"members": members})
    assert health["verdict"] == verdict
    assert [each["text"] for each in health["reasons"]] == [f"external replica [::1]:6379 {reason}" for reason in reasons]


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("name", ["Redis 7", pytest.param("Valkey", marks=pytest.mark.ecosystem)])
def test_a_real_replica_appears_in_status_doctor_and_metrics(start_node, tmp_path, name):
    binary = newer_server(name) if name == "Valkey" else program("redis-server", "redis-server")
    node = start_node("--admin", "0", "--set", "node.name=n1")

    def output(*command):
        return CliRunner().invoke(main, [*command, "--admin", node.admin]).output

    def findings():
        return [each["text"] for each in json.loads(output("doctor", "--json"))["findings"] if "external" in each["text"]]

    with redis.Redis(port=node.resp_port) as client, redis_server(binary, tmp_path) as port, redis.Redis(port=port) as replica:
        address = f"127.0.0.1:{port}"
        wait_until(lambda: "health: healthy" in output("status"))
        client.execute_command("BF.ADD", "filter", "element")
        replica.replicaof("127.0.0.1", node.resp_port)
        wait_until(lambda: findings() == [f"external replica {address} is refused, because it would lack data"])
        client.delete("filter")
        wait_until(lambda: [address, "n1", "online"] in [line.split()[:3] for line in output("status").splitlines()])
        metrics = read_page(f"http://{node.admin}/metrics", 60).decode()
        assert f'hypercache_external_replica_online{{replica="{address}"}} 1.0\n' in metrics
        replica.replicaof("NO", "ONE")
        wait_until(lambda: findings() == [f"external replica {address} has disconnected from n1"])
