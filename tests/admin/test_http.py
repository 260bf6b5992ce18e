import json
from typing import TYPE_CHECKING, Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen

import pytest_twisted
from prometheus_client.parser import text_string_to_metric_families
from twisted.internet import reactor
from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Protocol
from twisted.internet.task import Clock
from twisted.internet.threads import deferToThread
from twisted.logger import capturedLogs, formatEvent
from twisted.web.test.requesthelper import DummyRequest

from hypercache.admin._limits import METRICS_STEP_BYTES
from hypercache.admin.guard import Guard
from hypercache.admin.http import AdminResource, admin_site
from hypercache.admin.prometheus import Exposition
from hypercache.limits import OPERATORS_MAX_COUNT
from hypercache.net.metrics import MessageMetrics
from hypercache.wire.messages import SCHEMA, Heartbeat
from tests.admin.sample_stats import SAMPLE_STATS
from tests.net.sockets import until

if TYPE_CHECKING:
    from collections.abc import AsyncIterator


class Admin:
    """An admin port that listens."""

    def __init__(self) -> None:
        self.metrics = MessageMetrics(SCHEMA)
        self.report: dict[str, Any] | None = None
        self.resource = AdminResource(
            Exposition(self.metrics, lambda: SAMPLE_STATS),
            lambda: self.report,
            guard=Guard(None, None, is_protected=True),
            hosts={"cache.example"},
            clock=reactor,
        )
        site: Any = admin_site(self.resource)
        self.port: Any = reactor.listenTCP(0, site, interface="127.0.0.1")

    async def get(self, path: str, method: str = "GET", **headers: str) -> tuple[int, str, bytes]:
        request = Request(f"http://127.0.0.1:{self.port.getHost().port}{path}", headers=headers, method=method)

        def fetch() -> tuple[int, str, bytes]:
            try:
                with urlopen(request, timeout=60) as answer:
                    return answer.status, answer.headers["content-type"], answer.read()
            except HTTPError as error:
                with error:
                    return error.code, error.headers["content-type"], error.read()

        answered: tuple[int, str, bytes] = await deferToThread(fetch)
        return answered


class Idle(Protocol):
    """Connection that sends nothing."""

    lost = False

    def connectionLost(self, reason: Any = None) -> None:
        self.lost = True


@pytest_twisted.async_yield_fixture
async def admin() -> AsyncIterator[Admin]:
    admin = Admin()
    yield admin
    await admin.port.stopListening()


@pytest_twisted.ensureDeferred
async def test_metrics_are_served_in_prometheus_text_format(admin: Admin) -> None:
    admin.metrics.meter(Heartbeat.TYPE).sent = 5
    status, content_type, body = await admin.get("/metrics")
    assert (status, content_type) == (200, "text/plain; version=0.0.4; charset=utf-8")
    metrics_by_name = {metric.name: metric for metric in text_string_to_metric_families(body.decode())}
    (sample,) = metrics_by_name["hypercache_messages_sent"].samples
    assert (sample.labels, sample.value) == ({"type": "Heartbeat"}, 5.0)
    admin.metrics.meter(Heartbeat.TYPE).sent += 1
    assert b'hypercache_messages_sent_total{type="Heartbeat"} 6.0' in (await admin.get("/metrics"))[2]


@pytest_twisted.ensureDeferred
async def test_openmetrics_is_served_on_request(admin: Admin) -> None:
    status, content_type, body = await admin.get("/metrics", Accept="application/openmetrics-text;version=1.0.0,text/plain;q=0.5")
    assert status == 200
    assert content_type.startswith("application/openmetrics-text;")
    assert body.endswith(b"# EOF\n")


@pytest_twisted.ensureDeferred
async def test_the_other_pages_are_json(admin: Admin) -> None:
    status, content_type, body = await admin.get("/")
    assert (status, content_type) == (200, "application/json")
    assert set(json.loads(body)) == {"/cluster", "/health", "/health/live", "/health/ready", "/metrics", "/stats", "/status"}
    with_strings = {
        "node": SAMPLE_STATS["node"] | {"id_str": "18446744073709551615"},
        "raft": SAMPLE_STATS["raft"] | {"leader_str": "52"},
    }
    assert json.loads((await admin.get("/stats"))[2]) == SAMPLE_STATS | with_strings | {"messages": {}}
    assert json.loads((await admin.get("/health"))[2]) == {"status": "serving"}
    admin.resource.draining = True
    assert (await admin.get("/health"))[0] == 503
    assert (await admin.get("/elsewhere"))[0] == 404


@pytest_twisted.ensureDeferred
async def test_probes_distinguish_liveness_from_readiness(admin: Admin) -> None:
    async def probe() -> tuple[dict[str, str], list[int]]:
        found = [await admin.get(f"/health{page}") for page in ("", "/live", "/ready")]
        (body,) = {body for _, _, body in found}
        return json.loads(body), [status for status, _, _ in found]

    assert await probe() == ({"status": "serving"}, [200, 200, 200])
    admin.resource.not_ready_reason = lambda: "nobody is there"
    assert await probe() == ({"status": "not serving", "reason": "nobody is there"}, [200, 200, 503])
    admin.resource.waits_for = "its stores"
    assert await probe() == ({"status": "starting", "waits_for": "its stores"}, [503, 200, 503])
    admin.resource.draining = True
    assert await probe() == ({"status": "draining"}, [503, 200, 503])


@pytest_twisted.ensureDeferred
async def test_status_is_503_until_the_node_has_a_cluster(admin: Admin) -> None:
    status, _, body = await admin.get("/status")
    assert (status, json.loads(body)) == (503, {"error": "this node has not joined a cluster yet"})
    admin.report = {"cluster_id": 7}
    assert (await admin.get("/status"))[::2] == (200, b'{\n  "cluster_id": 7,\n  "cluster_id_str": "7"\n}\n')


@pytest_twisted.ensureDeferred
async def test_other_methods_and_paths_are_refused_and_slashes_may_be_doubled(admin: Admin) -> None:
    for path, method, status in (
        ("/health", "HEAD", 200),
        ("//health?verbose=1", "GET", 200),
        ("/%68ealth", "GET", 200),
        ("/health/", "GET", 404),
        ("/health", "POST", 405),
        ("/elsewhere", "POST", 404),
    ):
        assert (await admin.get(path, method))[0] == status, (path, method)


@pytest_twisted.ensureDeferred
async def test_a_scrape_leaves_no_line_in_the_log(admin: Admin) -> None:
    with capturedLogs() as events:
        for path in ("/metrics", "/health", "/elsewhere"):
            await admin.get(path)
    assert [formatEvent(event) for event in events] == []


@pytest_twisted.ensureDeferred
async def test_oldest_connections_are_closed_at_the_limit_and_a_probe_is_answered(admin: Admin) -> None:
    idle = [await connectProtocol(TCP4ClientEndpoint(reactor, "127.0.0.1", admin.port.getHost().port), Idle()) for _ in range(100)]
    assert (await admin.get("/health"))[0] == 200
    await until(lambda: sum(each.lost for each in idle) == 100 - OPERATORS_MAX_COUNT + 1)
    assert not any(each.lost for each in idle[-OPERATORS_MAX_COUNT + 1 :])
    for each in idle:
        each.transport.loseConnection()
    await until(lambda: all(each.lost for each in idle))


def test_the_event_loop_runs_between_the_pieces_of_the_metrics() -> None:
    clock, request = Clock(), DummyRequest([b"metrics"])
    request.path = b"/metrics"
    request.requestHeaders.addRawHeader("host", "127.0.0.1")
    AdminResource(
        Exposition(MessageMetrics(SCHEMA), lambda: SAMPLE_STATS),
        dict,
        guard=Guard(None, None, is_protected=True),
        hosts=(),
        clock=clock,
    ).render(request)
    steps = 0
    while not request.finished:
        clock.calls.pop().func()
        steps += 1
    assert len(b"".join(request.written)) / steps <= 2 * METRICS_STEP_BYTES
