"""The dashboard's API, on clusters in this process."""

import json
import re
from base64 import urlsafe_b64encode
from http.client import HTTPException
from itertools import pairwise
from types import SimpleNamespace

import pytest
import pytest_twisted
from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.address import IPv4Address
from twisted.internet.defer import ensureDeferred, gatherResults
from twisted.web.test.requesthelper import DummyRequest

from hypercache.admin._limits import ADMIN_BODY_MAX_BYTES
from hypercache.admin.dashboard import keys, outliers
from hypercache.admin.dashboard._limits import DASHBOARD_STRING_BYTES
from hypercache.admin.dashboard.commands import UserCommands
from hypercache.admin.dashboard.display import display, display_name
from hypercache.admin.dashboard.events import EventLog
from hypercache.admin.dashboard.indexes import list_indexes
from hypercache.cluster_state.state import ControlState, Member, MemberState, NodeKind
from hypercache.cluster_state.worker_ids import worker_id
from hypercache.config import load_settings
from hypercache.roles.wiring.dashboard import access_policy
from hypercache.roles.wiring.stats import traffic_counters
from tests.net.sockets import until

USER_ROUTES = (
    "slowlog",
    "slowlog/reset",
    "clients",
    "clients/kill",
    "hotkeys",
    "bigkeys",
    "indexes",
    "keys",
    "key",
    "key/delete",
    "key/expire",
)


def encoded(key):
    return urlsafe_b64encode(key.encode()).decode()


async def log_in(node, user="default", password=""):
    """Return a function that calls the API as a user, and checks the status."""
    status, _, login = await node.http("/api/login", {"user": user, "password": password})
    assert status == 200, login

    async def call(route, expected=200, **arguments):
        status, _, body = await node.http(f"/api/{route}", arguments, Authorization=f"Bearer {login['token']}")
        assert status == expected, (route, body)
        return body

    return call


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_only_the_own_page_and_valid_logins_are_served(cluster):
    (node,) = await cluster(1, "resp.password=secret", "admin.hosts=Cache.Example")
    status, headers, page = await node.http("/", Accept="text/html,*/*")
    assert (status, page[:15]) == (200, b"<!doctype html>")
    assert "default-src 'none'; script-src 'self';" in headers["content-security-policy"]
    assert "/metrics" in await node.json("/")
    assert [(await node.http(f"/static/{name}"))[0] for name in ("app.js", "../site.py", "%2e%2e/site.py")] == [200, 404, 404]

    for route in USER_ROUTES:
        assert (await node.http(f"/api/{route}", {}, Authorization="Bearer guess"))[0] == 401
    assert (await node.http("/api/access", {}))[2] == {"open_user": None}
    assert (await node.http("/api/login", {"user": "default", "password": "wrong"}))[0] == 401
    assert b"default" in repr(await node.execute("ACL", "LOG")).encode()
    credentials = {"user": "default", "password": "secret"}
    for headers, expected in (
        ({"Host": "cache.example:1", "Origin": "https://cache.example:1"}, 200),
        ({"Host": "[::1]:1"}, 200),
        ({"Host": "rebound.example", "Origin": "http://rebound.example"}, 403),
        ({"Host": "localhost.rebound.example"}, 403),
        ({"Host": "[bad"}, 403),
        ({"Origin": "http://127.0.0.1:1"}, 403),
        ({"Origin": "null"}, 403),
        ({"content-type": "text/plain"}, 415),
    ):
        assert (await node.http("/api/login", credentials, **headers))[0] == expected, headers
    assert (await node.http("/api/login"))[0] == 405
    assert (await node.http("/api/login", {"user": 7}))[0] == 400
    with pytest.raises((OSError, HTTPException)):
        await node.http("/api/login", {"user": "x" * ADMIN_BODY_MAX_BYTES})

    call = await log_in(node, **credentials)
    await call("logout")
    await call("clients", 401)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_logins_and_changes_are_in_the_audit_log(cluster, tmp_path):
    (node,) = await cluster(1, "resp.password=secret", f"audit.file={(path := tmp_path / 'audit.log')}")
    await node.execute("ACL", "SETUSER", "ann", "on", ">pw", "~*", "+@all", "-client")
    assert (await node.http("/api/login", {"user": "ann", "password": "wrong"}))[0] == 401
    call = await log_in(node, "ann", "pw")
    await call("slowlog")
    await call("key/delete", key=encoded("gone"))
    await call("clients", 403)
    await until(lambda: path.exists() and "denied" in path.read_text())
    events = [each for each in map(json.loads, path.read_text().splitlines()) if each.get("user") == "ann"]
    assert [each["event"] for each in events] == ["login-failed", "login", "command", "denied"]
    assert {each["address"][:10] for each in events} == {"127.0.0.1:"}
    assert (events[2]["command"], events[2]["arguments"], events[2]["outcome"]) == ("key/delete", ["default", "gone"], "ok")


@pytest.mark.parametrize(
    ("settings", "trusted"),
    [
        ((), [True, False, False]),
        (("resp.listen=10.0.0.5:6379",), [True, False, False]),
        (("resp.listen=0.0.0.0:6379",), [True, False, False]),
        (("resp.listen=0.0.0.0:6379", "security.insecure=true"), [True, True, True]),
        (("resp.listen=unix:/run/cache.sock",), [False, False, False]),
        (("resp.listen=off",), [False, False, False]),
    ],
)
def test_a_user_without_a_password_gets_no_further_than_on_the_client_port(settings, trusted):
    requests = [DummyRequest([]) for _ in range(3)]
    for request, host in zip(requests, ("127.0.0.1", "192.0.2.1", "127.0.0.1"), strict=True):
        request.client = IPv4Address("TCP", host, 1)
    requests[2].requestHeaders.addRawHeader("x-forwarded-for", "192.0.2.1")
    assert list(map(access_policy(load_settings(overrides=settings)).trusts, requests)) == trusted


def test_required_client_certificates_apply_to_logins():
    settings = load_settings()
    required = SimpleNamespace(certificate="node.pem", clients="require")
    sections = {name: getattr(settings, name) for name in ("admin", "node", "resp")} | {"resp_tls": required}
    assert "admin_tls.clients" in access_policy(SimpleNamespace(**sections, admin_tls=settings.admin_tls)).refusal
    assert not access_policy(SimpleNamespace(**sections, admin_tls=required)).refusal


def test_unprintable_bytes_are_escaped_and_long_ones_cut():
    assert display("é\0\u202e".encode() + b"\xff") == "é\\x00\\u202e\\xff"
    assert display(b"abcdef", 2) == "ab… (4 more bytes)"
    assert display("a€".encode(), 2) == "a… (3 more bytes)"
    assert display(b"\\xff\na ") == "\\\\xff\na\\x20"
    assert [display_name(each.encode()) for each in ("ключ:名前 é", "\u0430dmin", "a\nb")] == [
        "ключ:名前 é",
        "\\u0430dmin",
        "a\\x0ab",
    ]


@given(
    st.lists(st.sampled_from([b"\\", b"x", b"u", b"0", b"20", b"ff", b"85", b" ", b"\n", b"\xff", b"\xc2", b"\x85"])).map(b"".join)
)
def test_the_text_of_a_name_determines_its_bytes(name):
    def unescape(match):
        return b"\\" if match[0] == b"\\\\" else bytes.fromhex(match[1].decode()) if match[1] else chr(int(match[2], 16)).encode()

    assert re.sub(rb"\\\\|\\x(..)|\\u(....)", unescape, display_name(name).encode()) == name


async def check_values(first, call):
    numbers = [str(number) for number in range(250)]
    doubled = [each for number in numbers for each in (number, number)]
    await first.execute("RPUSH", "list", *numbers)
    await first.execute("SADD", "set", *numbers)
    await first.execute("HSET", "hash", *doubled)
    await first.execute("ZADD", "zset", *doubled)
    for number in numbers[:101]:
        await first.execute("XADD", "stream", f"1-{number}", "f", number)
    await first.execute("SET", "string", "x" * DASHBOARD_STRING_BYTES + "end", "EX", 100)
    await first.execute("RPUSH", "huge", "x" * (2 << 20))
    listed = {row["name"]: row["type"] for row in (await call("keys"))["rows"]}
    assert listed == {name: name for name in ("list", "set", "hash", "zset", "stream", "string")} | {"huge": "list"}
    for name in ("list", "set", "hash", "zset", "stream"):
        cursor, cells = "", []
        while cursor is not None:
            page = await call("key", key=encoded(name), cursor=cursor)
            cursor, cells = page["cursor"], cells + [row[-1].removeprefix("f: ") for row in page["rows"]]
        assert sorted(cells, key=int) == numbers[: page["length"]] and len(cells) > 100, name
    page = await call("key", key=encoded("string"), cursor=(await call("key", key=encoded("string")))["cursor"])
    assert (page["text"], page["cursor"], len({page["primary"], *page["replicas"]})) == ("end", None, 2)
    assert 0 < page["ttl_ms"] <= 100_000
    assert "too large" in (await call("key", key=encoded("huge")))["note"]
    assert [row["name"] for row in (await call("bigkeys"))["rows"]].count("huge") == 1
    await call("key/expire", key=encoded("string"))
    assert await first.execute("TTL", "string") == -1
    await call("key/delete", key=encoded("string"))
    await call("key", 409, key=encoded("string"))
    await call("key", 409, key=encoded("list"), cursor="-1")
    await call("keys", 409, store="nowhere")
    await first.execute("HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft")
    for store, selector in (("jobs", "jobs"), ("db3", 3)):
        await first.execute("SELECT", selector)
        await first.set("where", store)
        assert [row["name"] for row in (await call("keys", store=store))["rows"]] == ["where"]
        assert (await call("key", store=store, key=encoded("where")))["text"] == store
    await first.execute("SELECT", 0)


async def check_permissions(first, second):
    await first.execute("ACL", "SETUSER", "reader", "on", ">pw", "+@read", "+monitor", "~l*")
    call = await log_in(second, "reader", "pw")
    assert [row["name"] for row in (await call("keys"))["rows"]] == ["list"]
    assert [row["name"] for row in (await call("bigkeys"))["rows"]] == ["list"]
    await call("key", key=encoded("list"))
    await call("key", 403, key=encoded("hash"))
    await call("keys", 403, store="jobs")
    for route in ("key/delete", "key/expire", "slowlog", "slowlog/reset", "clients"):
        await call(route, 403, key=encoded("list"))
    await call("clients/kill", 403, member=str(first.service.identity.node_id), client=1)
    sample = ensureDeferred(call("hotkeys"))
    while not sample.called:
        await first.execute("LLEN", "list")
        await second.execute("HLEN", "hash")
    assert [row["name"] for row in (await sample)["rows"]] == ["list"]
    for server in (first.service.clients.server, second.service.clients.server):
        assert not server.monitor.observes_all and not (server.core and server.core.paused)


async def check_members(first, second, call):
    def requests():
        return sum(traffic_counters(node.service.clients.server).requests for node in (first, second))

    before = requests()
    for number in range(40):
        await second.get(f"key:{number}")
    assert requests() - before == 40
    observed, monitor = [], second.service.clients.server.monitor
    first.service.clients.server.monitor.sample_with(lambda *_: None)
    monitor.sample_with(lambda _, request: observed.append(request[1]))
    await gatherResults([second.get(f"key:{number}") for number in range(40)])
    monitor.sample_with(None)
    first.service.clients.server.monitor.sample_with(None)
    assert requests() - before == 80
    assert observed == [b"key:%d" % number for number in range(40)]
    assert (await call("history", intervals=5))["interval_seconds"] == 2
    events = [event["text"] for event in (await call("events"))["rows"]]
    assert events.count("n2 joined") == events.count("store jobs was created") == 1
    links = {(row["member"], row["type"]): row for row in (await call("links"))["rows"]}
    assert links["n2", "Command"]["sent"] == links["n1", "Command"]["received"] > 0
    assert links["n2", "Command"]["round_trip_p99_ms"] > 0

    await first.execute("CONFIG", "SET", "slowlog-log-slower-than", 0)
    await first.execute("ECHO", "slow")
    await first.execute("ECHO", 'a "b"')
    await first.execute("CLIENT", "SETNAME", "<b>")
    logged = {row["command"] for row in (await call("slowlog"))["rows"] if row["member"] == "n1"}
    assert {"ECHO slow", r'ECHO "a \"b\""'} <= logged
    (client,) = [row for row in (await call("clients"))["rows"] if row["name"] == "<b>"]

    assert await call("clients/kill", member=client["member_id"], client=int(client["id"])) == {"closed": 1}
    await until(lambda: all(each.session.name != b"<b>" for each in first.service.clients))


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_one_dashboard_shows_the_data_of_all_nodes_within_the_users_permissions(cluster, monkeypatch):
    monkeypatch.setattr(outliers, "HOT_KEYS_BURSTS_COUNT", 3)
    first, second = await cluster(2, "cluster.sharding=on")
    call = await log_in(second)
    await check_values(first, call)
    await check_permissions(first, second)
    await check_members(first, second, call)


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_indexes_of_all_stores_are_listed_within_the_users_permissions(cluster):
    (node,) = await cluster(1)
    commands = UserCommands(node.service.clients)
    await node.execute("FT.CREATE", "users\x1b", "PREFIX", 1, "user:", "SCHEMA", "name", "TEXT", "SORTABLE", "age", "NUMERIC")
    await commands.run("default", "db3", ("FT.CREATE", "all", "ON", "JSON", "SCHEMA", "$.tag", "AS", "tag", "TAG"))
    await node.execute("HSET", "user:1", "age", 30)
    await node.execute("HSET", "user:2", "age", "old")
    result = await (await log_in(node))("indexes")
    assert (result["total"], result["missing"]) == (2, {})
    fields = ("store", "name", "key_type", "prefixes", "fields", "documents", "failures", "indexed")
    assert [[row[field] for field in fields] for row in result["rows"]] == [
        ["db3", "all", "JSON", "*", "tag TAG", 0, 0, 1],
        ["default", "users\\x1b", "HASH", "user:*", "name TEXT, age NUMERIC", 1, 1, 1],
    ]
    assert result["rows"][1]["bytes"] > 0
    assert (await list_indexes(commands, "default", set()))["total"] == 2

    async def seen_with(*rules, status=200):
        await node.execute("ACL", "SETUSER", "ann", "reset", "on", ">pw", *rules)
        body = await (await log_in(node, "ann", "pw"))("indexes", status)
        assert not body.get("missing")
        return [(row["store"], "documents" in row) for row in body.get("rows", ())]

    assert await seen_with("~*", "+@read", "+select") == [("db3", True), ("default", True)]
    assert await seen_with("~user:*", "+@read", "+select") == await seen_with("~*", "+@read") == [("default", True)]
    assert await seen_with("~*", "+@all", "db=3") == [("db3", True)]
    assert await seen_with("~*", "+ft._list") == [("default", False)]
    assert await seen_with("~*", "+get", status=403) == []
    # The page refreshes by itself, so denied commands would fill the log.
    assert await node.execute("ACL", "LOG") == []


@pytest.mark.medium
@pytest_twisted.ensureDeferred
async def test_the_value_of_another_plugin_is_shown_as_its_dump_within_a_limit(cluster, monkeypatch):
    (node,) = await cluster(1)
    call = await log_in(node)
    await node.execute("BF.ADD", "filter", "item")
    monkeypatch.setattr(keys, "_FILTERS", {})
    page = await call("key", key=encoded("filter"))
    assert page["text"] == display(await node.execute("DUMP", "filter"), DASHBOARD_STRING_BYTES)
    assert "DUMP" in page["caption"]
    monkeypatch.setattr(keys, "DASHBOARD_WHOLE_VALUE_MAX_BYTES", 10)
    assert "too large" in (await call("key", key=encoded("filter")))["note"]


def test_only_the_failures_of_workers_are_events():
    def state(*states):
        members = zip((7, worker_id(7, 1)), ("proxy", "proxy-w1"), states, strict=False)
        return ControlState(
            members={1: Member(1, "", boot=1)}
            | {each: Member(each, "", NodeKind.PROXY, now, name=name) for each, name, now in members}
        )

    log, up = EventLog(1, 1, lambda: 0), MemberState.UP
    states = [(), (up,), (up, MemberState.JOINING), (up, up), (up, MemberState.DOWN), (up, up), ()]
    for before, after in pairwise(states):
        log.state_changed(state(*before), state(*after))
    assert [each["text"] for each in log.recent()] == ["proxy joined", "proxy-w1 is down", "proxy-w1 is up", "proxy was removed"]
