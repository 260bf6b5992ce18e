"""Consumer times, lag and the reference policies of streams. The expected replies are those of Redis 8.8."""

import msgspec
import pytest

from hypercache.core.dumps import crc64
from hypercache.raft_stores.batches import CURRENT_RULES, LEVEL_3_RULES, LEVEL_6_RULES, LEVEL_7_RULES, Unit, encode_unit
from hypercache.raft_stores.command_replay import Replayer
from hypercache.store.operation_log import encoded_command
from hypercache.values import Encoded, decoded, encoded, rdb
from hypercache.values.streams import Stream
from tests.raft_stores.raft_log import RaftNode
from tests.resp.commands.types.test_hash_expiry import run
from tests.resp.exchange import EngineClient

SETUP = (
    *(f"xadd s {number} f v" for number in range(1, 5)),
    *("xgroup create s g 0", "xgroup create s h 0", "xreadgroup group g a count 3 streams s >"),
    *("xreadgroup group h a count 3 streams s >", "xack s g 2 3", "xack s h 2"),
)
"""Entry 1 is pending in both groups, 2 in none, 3 only in ``h``, and 4 is unread."""


@pytest.fixture
def client() -> EngineClient:
    client = EngineClient()
    for line in SETUP:
        run(client, line)
    return client


def ids_in(reply: str) -> str:
    return " ".join(word.removesuffix("-0") for word in reply.split() if word.endswith("-0"))


@pytest.mark.parametrize(
    ("line", "reply", "entries", "pending_in_h"),
    [
        ("xdelex s ids 3 1 1 9", "1 -1 -1", "2 3 4", "1 3"),
        ("xdelex s delref ids 2 1 4", "1 1", "2 3", "3"),
        ("xdelex s ids 4 1 2 3 4 acked", "2 1 2 2", "1 3 4", "1 3"),
        ("xdelex s ids 2 1 x", "-ERR Invalid stream ID specified as stream command argument", "1 2 3 4", "1 3"),
        ("xackdel s g ids 2 1 2", "1 -1", "2 3 4", "1 3"),
        ("xackdel s g delref ids 1 1", "1", "2 3 4", "3"),
        ("xackdel s h acked ids 2 1 3", "2 1", "1 2 4", ""),
        ("xackdel s none ids 1 1", "-1", "1 2 3 4", "1 3"),
        ("xtrim s maxlen 2 keepref", "2", "3 4", "1 3"),
        ("xtrim s maxlen ~ 2 delref", "2", "3 4", "3"),
        ("xtrim s minid 9 acked", "1", "1 3 4", "1 3"),
        ("xadd s acked maxlen 1 5 f v", "5-0", "1 3 4 5", "1 3"),
    ],
)
def test_removal_follows_the_reference_policy(client: EngineClient, line: str, reply: str, entries: str, pending_in_h: str) -> None:
    assert run(client, line) == reply
    assert (ids_in(run(client, "xrange s - +")), ids_in(run(client, "xpending s h - + 9"))) == (entries, pending_in_h)


def test_an_acked_trim_does_not_scan_the_unread_backlog(client: EngineClient, monkeypatch: pytest.MonkeyPatch) -> None:
    client.raw(b"XADD s * f v\r\n" * 500)
    checked = []
    monkeypatch.setattr(Stream, "is_referenced", lambda stream, entry: checked.append(entry) or True)
    assert run(client, "xtrim s maxlen 1 acked") == "0"
    assert 0 < len(checked) <= client.server.packing.stream_node_max_entries


def test_xread_plus_returns_the_last_entry_that_exists(client: EngineClient) -> None:
    run(client, "xdel s 4")
    assert run(client, "xread count 5 streams s none + +") == "s 3-0 f v"


def test_lag_reaches_zero_after_unread_entries_were_trimmed(client: EngineClient) -> None:
    for line in ("xgroup destroy s h", "xadd s 5 f v", "xadd s maxlen 1 6 f v"):
        run(client, line)
    assert run(client, "xinfo groups s").endswith("lag 1")
    run(client, "xreadgroup group g a streams s >")
    assert run(client, "xinfo groups s").endswith("entries-read 6 lag 0")


@pytest.mark.parametrize("attempt", ["xreadgroup group g {} streams s >", "xclaim s g {} 99 1", "xautoclaim s g {} 99 0"])
def test_an_empty_attempt_resets_idle_but_not_inactive_and_is_no_write(client: EngineClient, attempt: str) -> None:
    run(client, "xreadgroup group g a streams s >")
    store = client.session.store
    client.now_ms += 10
    run(client, attempt.format("b"))
    mark = store.mark(b"s")
    client.now_ms += 10
    run(client, attempt.format("a"))
    assert store.mark(b"s") == mark
    client.now_ms += 5
    run(client, "copy s t")
    assert run(client, "xinfo consumers t g") == "name a pending 2 idle 5 inactive 25 name b pending 0 idle 15 inactive -1"


def test_a_stream_without_consumer_times_loads_and_has_the_same_digest(client: EngineClient) -> None:
    run(client, "xgroup createconsumer s g b")
    store = client.session.store
    data, digest = encoded(store.peek(b"s")), store.content_mark(b"s")
    *released_fields, _ = msgspec.msgpack.decode(data[1:])
    released = Encoded(data[:1] + msgspec.msgpack.encode(released_fields))
    store.put(b"s", decoded(released))
    assert (encoded(store.peek(b"s")), store.content_mark(b"s")) == (released, digest)
    assert run(client, "xinfo consumers s g").endswith("name b pending 0 idle 0 inactive 0")


def raft_node() -> RaftNode:
    node = RaftNode()
    node.create()
    node.run("select", "accounts")
    return node


def with_rules(monkeypatch: pytest.MonkeyPatch, rules: Unit) -> RaftNode:
    """Return a node whose log entries begin with this unit, as those of an earlier release do."""
    monkeypatch.setattr("hypercache.raft_stores.gateway._CURRENT_RULES", encode_unit(*rules))
    return raft_node()


NO_RULES: Unit = (0, 3, [])  # an empty unit that names no rules


@pytest.mark.parametrize(("rules", "consumers", "read"), [(CURRENT_RULES, 2, 6), (LEVEL_3_RULES, 2, 6), (NO_RULES, 1, 4)])
def test_a_raft_store_applies_entries_without_rules_by_the_legacy_rules(
    monkeypatch: pytest.MonkeyPatch, rules: Unit, consumers: int, read: int
) -> None:
    node = with_rules(monkeypatch, rules)
    for line in (*SETUP, "xadd s 5 f v", "xadd s maxlen 1 6 f v", *(f"xreadgroup group g {name} streams s >" for name in "ab")):
        node.run(*line.split())
    group = node.store().peek(b"s").groups[b"g"]
    assert (len(group.consumers), group.entries_read) == (consumers, read)


RULES = [(CURRENT_RULES, True), (LEVEL_7_RULES, True), (LEVEL_6_RULES, True), (LEVEL_3_RULES, False), (NO_RULES, False)]


@pytest.mark.parametrize(("level", "last_id"), [(7, (1, 5)), (8, (2, 0))])
def test_xsetid_refuses_an_id_below_a_deleted_one_from_level_8_on(level: int, last_id: tuple[int, int]) -> None:
    node = raft_node()
    node.gateway._feature_level = lambda: level
    for line in ("xadd s 1 f v", "xadd s 2 f v", "xdel s 2", "xsetid s 1-5"):
        node.run(*line.split())
    assert node.store().peek(b"s").last_id == last_id


@pytest.mark.parametrize(("rules", "is_current"), RULES)
def test_a_forced_claim_counts_its_creation_only_in_entries_of_level_6(
    monkeypatch: pytest.MonkeyPatch, rules: Unit, is_current: bool
) -> None:
    node = with_rules(monkeypatch, rules)
    for line in ("xadd s 1 f v", "xadd s 2 f v", "xgroup create s g $", "xclaim s g a 0 1 force", "xclaim s g a 0 2 force justid"):
        node.run(*line.split())
    assert [each.count for each in node.store().peek(b"s").groups[b"g"].pending.values()] == ([2, 1] if is_current else [1, 0])


@pytest.mark.parametrize(("rules", "is_current"), RULES)
def test_wrapped_ids_are_restored_only_in_entries_of_level_6(
    monkeypatch: pytest.MonkeyPatch, rules: Unit, is_current: bool
) -> None:
    node, source = with_rules(monkeypatch, rules), EngineClient()
    for entry in ("1-0", f"1-{2**63 - 1}"):
        source.run("xadd", "s", entry, "f", "v")
    value = b"".join(rdb.encode_value(source.session.store.peek(b"s")))
    wrapped = value.replace(b"\xf4" + (2**63 - 1).to_bytes(8, "little"), b"\xf4" + (2**63).to_bytes(8, "little"))
    assert node.run("restore", "s", 0, rdb.with_footer([wrapped], crc64)).startswith(b"+OK" if is_current else b"-ERR Bad data")


@pytest.mark.parametrize(("options", "count"), [("force", 1), ("force retrycount 2", 2)])
def test_a_delta_keeps_the_delivery_count_of_its_release(options: str, count: int) -> None:
    source = EngineClient()
    for line in ("xadd s 1 f v", "xgroup create s g $"):
        source.run(*line.split())
    delta = encoded_command(f"xclaim s g a 0 1-0 {options}".encode().split())
    value = Replayer(lambda *_: None).replay(b"s", source.session.store.peek(b"s"), delta)
    assert value.groups[b"g"].pending[1, 0].count == count
