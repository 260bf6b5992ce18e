"""Tags on one node: SET TAGS and HYPERCACHE.TAG."""

import itertools
import random

import pytest
from twisted.internet.task import Clock

from hypercache.resp.execution._limits import INVALIDATION_STEP_COUNT
from hypercache.resp.execution.fill_lease_issuer import FillLeaseIssuer
from hypercache.resp.execution.tag_invalidation import Invalidation, invalidate_slice
from hypercache.resp.reply_scanner import elements, text_of
from tests.resp.commands.types.test_hash_expiry import run
from tests.resp.exchange import NOW_MS, EngineClient
from tests.resp.levels import KEYS, TABLE, prepare, sample

SYNTAX_ERROR = "-ERR syntax error"
TOO_MANY = "-ERR a key has at most 32 tags"
TOO_LONG = "-ERR a tag has at most 256 bytes"
MANY = " ".join(f"t{number:02}" for number in range(32))


@pytest.fixture
def client() -> EngineClient:
    client = EngineClient()
    client.raw(b"SET k v TAGS 2 b a\r\n")
    return client


def tags_of(client: EngineClient, key: bytes | str) -> list[bytes]:
    return [text_of(each) for each in elements(client.run("HYPERCACHE.TAG", "LIST", key))]


@pytest.mark.parametrize(
    ("line", "reply", "tags"),
    [
        ("get k", "v", "a b"),
        ("set k w", "+OK", ""),
        ("set k w keepttl", "+OK", ""),
        ("set k w tags 3 c ab c", "+OK", "ab c"),
        ("set k w tags 2 nx get ex 9", "+OK", "get nx"),
        ("set k w tags 1 c tags 1 d get", "v", "d"),
        ("set k w ifeq v tags 1 c", "+OK", "c"),
        ("set k w nx tags 1 c", "nil", "a b"),
        (f"set k w tags 32 {MANY}", "+OK", MANY),
        (f"set k w tags 33 {MANY} t00", "+OK", MANY),
        (f"set k w tags 1 {'x' * 256}", "+OK", "x" * 256),
        (f"set k w tags 33 {MANY} x", TOO_MANY, "a b"),
        (f"set k w tags 1 {'x' * 257}", TOO_LONG, "a b"),
        ("set k w tags", SYNTAX_ERROR, "a b"),
        ("set k w tags 2 c", SYNTAX_ERROR, "a b"),
        (f"set k w tags {(1 << 63) - 1} c", SYNTAX_ERROR, "a b"),
        ("set k w tags 0", "-ERR numtags should be greater than 0", "a b"),
        ("set k w tags c", "-ERR value is not an integer or out of range", "a b"),
        ("hypercache.tag add k c a c", "1", "a b c"),
        ("hypercache.tag add none c", "0", "a b"),
        (f"hypercache.tag add k {MANY}", TOO_MANY, "a b"),
        (f"hypercache.tag add k {'x' * 257}", TOO_LONG, "a b"),
        ("hypercache.tag invalidate a b", "1", ""),
        ("hypercache.tag invalidate c", "0", "a b"),
        ("hypercache.tag invalidate a b stale 5", "1", "a b"),
        ("hypercache.tag invalidate stale a", "1", ""),
        ("hypercache.tag invalidate a stale 0", "-ERR invalid expire time in 'hypercache.tag|invalidate' command", "a b"),
        ("hypercache.tag invalidate a stale x", "-ERR value is not an integer or out of range", "a b"),
    ],
    ids=lambda value: value[:50],
)
def test_reply_and_resulting_tags(client: EngineClient, line: str, reply: str, tags: str) -> None:
    assert (run(client, line), tags_of(client, "k")) == (reply, tags.encode().split())
    assert client.session.store.tag_stats()[1] == len(tags.split())


@pytest.mark.medium
def test_every_write_treats_tags_as_it_treats_a_ttl() -> None:
    client = EngineClient(table=TABLE)
    by_deadline = {b":%d\r\n" % (NOW_MS + 777_001 + number): key for number, key in enumerate(KEYS)}
    for case in sample(random.Random(1), 8):
        if "write" not in TABLE.resolve(case.request).flags or b"keepttl" in case.request:
            continue
        prepare(client, case)
        for deadline, key in by_deadline.items():
            client.run("PEXPIREAT", key, deadline[1:-2])
            client.run("HYPERCACHE.TAG", "ADD", key, key)
        client.run(*case.request)
        for key in KEYS:
            deadline = client.run("PEXPIRETIME", key)
            source = by_deadline.get(deadline)
            if case.name in ("getex", "persist", "expire", "pexpire", "expireat", "pexpireat") and deadline != b":-2\r\n":
                source = key
            assert tags_of(client, key) == ([source] if source else []), f"{case}: {key!r}"
        client.run("FLUSHALL")
    assert not client.failures


@pytest.mark.parametrize(
    ("create", "change"),
    [
        (("SET", "k", b"x" * 300_000), ("SETRANGE", "k", 5, "y")),
        (("SET", "k", "x"), ("SETRANGE", "k", 3_000_000, "y")),
        (("SADD", "k", "a"), ("SADD", "k", *range(500))),
        (("RPUSH", "k", *range(500)), ("LTRIM", "k", 0, 3)),
        (("ZADD", "k", *range(1000)), ("ZADD", "k", 1, "x")),
        (("HSETEX", "k", "PX", 1, "FIELDS", 1, "a", "b"), ("HSET", "k", "c", "d")),
        (("XADD", "k", "*", "a", "b"), ("XADD", "k", "*", "a", "b")),
    ],
    ids=lambda request: request[0],
)
def test_tags_survive_changes_of_the_representation(create: tuple[str, ...], change: tuple[str, ...]) -> None:
    client = EngineClient()
    for request in (create, ("HYPERCACHE.TAG", "ADD", "k", "t"), change, ("PEXPIRE", "k", 5000)):
        assert not client.run(*request).startswith(b"-")
    client.now_ms += 10
    client.run("HGETALL", "k")
    assert (tags_of(client, "k"), run(client, "hypercache.tag invalidate t"), run(client, "exists k")) == ([b"t"], "1", "0")


def test_tags_move_with_their_key_to_another_database(client: EngineClient) -> None:
    client.raw(b"COPY k c DB 2\r\nMOVE k 1\r\nSWAPDB 1 3\r\n")
    counts = [client.raw(b"SELECT %d\r\nHYPERCACHE.TAG INVALIDATE a\r\n" % number)[5:-2] for number in range(4)]
    assert counts == [b":0", b":0", b":1", b":1"]


def test_a_dump_has_no_tags_but_restore_takes_them(client: EngineClient) -> None:
    dump = text_of(client.run("DUMP", "k"))
    client.run("RESTORE", "k", 0, dump, "REPLACE")
    client.run("RESTORE", "other", 0, dump, "TAGS", 2, "y", "x", "REPLACE")
    assert (tags_of(client, "k"), tags_of(client, "other")) == ([], [b"x", b"y"])


def test_stale_only_shortens_ttls_and_counts_each_key_once(client: EngineClient) -> None:
    client.raw(b"SET short v PX 5 TAGS 1 a\r\nSET long v PX 500 TAGS 1 b\r\nSET expired v PX 1 TAGS 1 b\r\n")
    client.now_ms += 1
    assert run(client, "hypercache.tag invalidate a b stale 50") == "3"
    assert [run(client, f"pttl {key}") for key in ("k", "short", "long", "expired")] == ["50", "4", "50", "-2"]


@pytest.mark.parametrize("removal", ["del k", "set k w", "flushall", "pexpire k 1", "hypercache.tag invalidate b"])
def test_the_index_is_empty_without_tagged_keys(client: EngineClient, removal: str) -> None:
    assert b"number_of_tags:2\r\nnumber_of_tag_entries:2\r\n" in client.run("INFO", "memory")
    run(client, removal)
    client.keyspace.advance(NOW_MS + 1)
    client.keyspace.stores["default"].expire_due()
    assert b"number_of_tags:0\r\nnumber_of_tag_entries:0\r\nused_memory_tags:0\r\n" in client.run("INFO", "memory")


def test_an_invalidation_covers_exactly_the_values_that_were_tagged_before_it() -> None:
    client, invalidation, count = EngineClient(), Invalidation([b"t"], 0, None), 4 * INVALIDATION_STEP_COUNT
    for number in range(count):
        client.run("SET", number, 1, "TAGS", 1, "t")
    # Each slice ends after one step.
    client.server.monitor.timer = itertools.count(step=10**9).__next__
    progress = invalidate_slice(client.session, invalidation, [], b"", None)
    assert progress.count == INVALIDATION_STEP_COUNT
    client.raw(b"INCR 0\r\nRENAME 1 renamed\r\nHYPERCACHE.TAG ADD 2 other\r\nEXPIRE 3 99\r\n")
    client.raw(b"SET 4 new TAGS 1 t\r\nSET 5 untagged\r\nSET added new TAGS 1 t\r\nDEL 6\r\n")
    while not progress.cursor.tags_done:
        progress = invalidate_slice(client.session, invalidation, [progress], b"", None)
    assert sorted(client.session.store.keys()) == [b"4", b"5", b"added"]


@pytest.mark.parametrize(("tag", "reply"), [("other", "+OK"), ("unused", "nil")])
def test_a_lease_from_before_an_invalidation_cannot_fill(client: EngineClient, tag: str, reply: str) -> None:
    client.server.local.fill_leases = FillLeaseIssuer(Clock(), client.server.rng)
    token = text_of(elements(client.run("HYPERCACHE.FETCH", "new", 1000))[2]).decode()
    run(client, "hypercache.tag invalidate unused")
    assert run(client, f"set new v iflease {token} tags 1 {tag}") == reply


def test_a_restricted_user_invalidates_only_keys_that_it_may_write(client: EngineClient) -> None:
    client.raw(
        b"SET own:1 v TAGS 1 a\r\nSET read:1 v TAGS 1 a\r\nACL SETUSER app on nopass +@all ~own:* %R~read:*\r\nAUTH app x\r\n"
    )
    assert run(client, "hypercache.tag invalidate a") == "1"
    assert sorted(client.session.store.keys()) == [b"k", b"read:1"]
    assert run(client, "hypercache.tag add read:1 x").startswith("-NOPERM")
    assert run(client, "hypercache.tag list k").startswith("-NOPERM")


def test_an_invalidation_cannot_be_part_of_a_transaction_or_script(client: EngineClient) -> None:
    assert b"not allowed" in client.run("EVAL", "return redis.call('HYPERCACHE.TAG', 'INVALIDATE', 'a')", 0)
    assert b"not allowed inside a transaction" in client.raw(b"MULTI\r\nHYPERCACHE.TAG INVALIDATE a\r\nEXEC\r\n")
    assert run(client, "exists k") == "1"
