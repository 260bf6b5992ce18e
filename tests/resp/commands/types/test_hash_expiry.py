"""Hash field expiry, as specified by Redis' documentation and tests."""

import pytest

from hypercache.store import field_expiry
from tests.resp.exchange import EngineClient
from tests.resp.pubsub.test_keyspace_events import Listener

HASH = "hset h a 1 b 2 c 3"
WRONG_TYPE = "-WRONGTYPE Operation against a key holding the wrong kind of value"
MISMATCH = "-ERR The `numfields` parameter must match the number of arguments"
NO_FIELDS = "-ERR Mandatory argument FIELDS is missing or not at the right position"
NOT_POSITIVE = "-ERR Number of fields must be a positive integer"
NO_INTEGER = "-ERR value is not an integer or out of range"
MOST_MS = 1 << 46


def said(reply: bytes) -> str:
    """Flatten a reply to its values, without length prefixes."""
    lines = reply.decode().split("\r\n")[:-1]
    shown = [line[1:] if line[:1] == ":" else "nil" if line in ("$-1", "_") else line for line in lines if line[:1] not in "*%"]
    return " ".join(line for line in shown if not line.startswith("$"))


def run(client: EngineClient, line: str) -> str:
    return said(client.run(*line.split()))


@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        ("hexpire h 10 fields 2 a x", "1 -2"),
        ("hexpire none 10 fields 2 a x", "-2 -2"),
        ("hexpire h 0 fields 3 a a x", "2 -2 -2"),
        ("hpexpireat h 1 fields 1 a", "2"),
        ("hexpire h 9 xx fields 1 a", "0"),
        ("hexpire h 9 gt fields 1 a", "0"),
        ("hexpire h 9 lt fields 1 a", "1"),
        ("hexpire h 9 nx fields 2 a a", "1 0"),
        ("hexpire h -1 fields 1 a", "-ERR invalid expire time, must be >= 0"),
        ("hexpire h x fields 1 a", NO_INTEGER),
        (f"hpexpire h {MOST_MS} fields 1 a", "-ERR invalid expire time in 'hpexpire' command"),
        (f"hexpireat h {MOST_MS // 1000 + 1} fields 1 a", "-ERR invalid expire time in 'hexpireat' command"),
        ("hexpire h 9 fields 2 a", "-ERR wrong number of arguments"),
        ("hexpire h 9 fields 1 a b", "-ERR unknown argument: b"),
        ("hexpire h 9 fields 1 a xx", "0"),
        ("hexpire h 9 nx nx fields 1 a", "1"),
        ("hexpire h 9 fields 1 a fields 1 b", "-ERR FIELDS keyword specified multiple times"),
        ("hexpire h 9 fields 0 a", "-ERR Parameter `numFields` should be greater than 0"),
        ("hexpire h 9 gt lt fields 1 a", "-ERR Multiple condition flags specified"),
        ("hexpire h 9 fields 1", "-ERR wrong number of arguments for 'hexpire' command"),
        ("hexpire text x fields 1 a", WRONG_TYPE),
        ("httl h fields 2 a x", "-1 -2"),
        ("httl none fields 2 a x", "-2 -2"),
        ("httl h field 1 a", NO_FIELDS),
        ("httl h fields -1 a", NOT_POSITIVE),
        ("httl text fields 1 a", WRONG_TYPE),
        ("hpersist h fields 2 a x", "-1 -2"),
        ("hpersist none fields 1 a", "-2"),
        ("hgetdel h fields 3 a x a", "1 nil nil"),
        ("hgetdel none fields 2 a b", "nil nil"),
        ("hgetdel h fields 2 a", MISMATCH),
        ("hgetex h fields 3 a x a", "1 nil 1"),
        ("hgetex none ex 9 fields 1 a", "nil"),
        ("hgetex h ex 9 px 9 fields 1 a", "-ERR Only one of EX, PX, EXAT, PXAT or PERSIST arguments can be specified"),
        ("hgetex h persist 1 fields 1 a", "-ERR unknown argument: 1"),
        ("hgetex h pxat 1 1", "-ERR unknown argument: 1"),
        ("hgetex h fields 2 a a px 0", "1 nil"),
        ("hgetex h fields 0 a", "-ERR invalid number of fields"),
        ("hgetex h ex bla fields 1 a", NO_INTEGER),
        ("hgetex h px -1 fields 1 a", "-ERR invalid expire time, must be >= 0"),
        ("hsetex h fields 2 a 5 x 6", "1"),
        ("hsetex h fnx fields 2 a 5 x 6", "0"),
        ("hsetex h fnx fields 1 x 6", "1"),
        ("hsetex h fxx fields 2 a 5 x 6", "0"),
        ("hsetex h fxx fields 2 a 5 b 6", "1"),
        ("hsetex h fxx fnx fields 1 a b", "-ERR Only one of FXX or FNX arguments can be specified"),
        ("hsetex h keepttl ex 9 fields 1 a b", "-ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"),
        ("hsetex h gt fields 1 a b", "-ERR unknown argument: gt"),
        ("hsetex h ex fields 1 a b", NO_INTEGER),
        ("hsetex h exat -1 1 a b", "-ERR invalid expire time, must be >= 0"),
        ("hsetex h fields x a b", "-ERR invalid number of fields"),
        ("hsetex h fields 1 a b more", "-ERR unknown argument: more"),
        ("hsetex h fields 1 a b fnx", "0"),
        ("hscan h 0 novalues match a", "0 a"),
        ("hsetex h fxx fxx fxx fxx", "-ERR Only one of FXX or FNX arguments can be specified"),
        ("hsetex h fxx ex 9 keepttl", "-ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"),
        ("hsetex h fxx ex 9 px", "-ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"),
        ("hsetex h fxx ex 9 fields", "-ERR wrong number of arguments for 'hsetex' command"),
        ("hsetex text fields 1 a b", WRONG_TYPE),
    ],
)
def test_replies_are_those_of_redis(request_: str, reply: str) -> None:
    client = EngineClient()
    for line in (HASH, "set text v"):
        run(client, line)
    assert run(client, request_) == reply
    assert not client.failures


def test_a_time_to_live_is_rounded_up_to_seconds() -> None:
    client = EngineClient()
    run(client, HASH)
    run(client, "hpexpire h 1001 fields 1 a")
    assert run(client, "httl h fields 1 a") == "2"
    assert run(client, "hpttl h fields 1 a") == "1001"
    assert run(client, "hpexpiretime h fields 1 a") == str(client.now_ms + 1001)
    assert run(client, "hexpiretime h fields 1 a") == str(client.now_ms // 1000 + 2)


@pytest.mark.parametrize(
    ("write", "lives"),
    [
        ("hset h a 5", False),
        ("hmset h a 5", False),
        ("hsetex h fields 1 a 5", False),
        ("hpersist h fields 1 a", False),
        ("hgetex h persist fields 1 a", False),
        ("hincrby h a 5", True),
        ("hincrbyfloat h a 0.5", True),
        ("hsetex h keepttl fields 1 a 5", True),
        ("hsetnx h a 5", True),
        ("hgetex h fields 1 a", True),
        ("rename h g", True),
        ("copy h g", True),
    ],
)
def test_overwriting_a_field_clears_its_ttl_and_modifying_keeps_it(write: str, lives: bool) -> None:
    client = EngineClient()
    run(client, HASH)
    run(client, "hexpire h 9 fields 1 a")
    run(client, write)
    key = "g" if run(client, "exists g") == "1" else "h"
    assert run(client, f"httl {key} fields 1 a") == ("9" if lives else "-1")


@pytest.mark.parametrize(
    ("read", "reply"),
    [
        ("hget h a", "nil"),
        ("hmget h a b", "nil 2"),
        ("hgetall h", "b 2"),
        ("hkeys h", "b"),
        ("hvals h", "2"),
        ("hlen h", "1"),
        ("hexists h a", "0"),
        ("hstrlen h a", "0"),
        ("hscan h 0", "0 b 2"),
        ("hrandfield h 5", "b"),
        ("hdel h a", "0"),
        ("hsetnx h a 7", "1"),
        ("hincrby h a 7", "7"),
        ("httl h fields 2 a b", "-2 -1"),
        ("hgetdel h fields 2 a b", "nil 2"),
        ("sort ids by w-*->a get w-*->a get w-*->b", "nil 5"),
        ("exists w-1 all", "2"),
    ],
)
def test_expired_field_is_invisible_to_all_commands(read: str, reply: str) -> None:
    client = EngineClient()
    for line in ("hset h a 1 b 2", "hexpire h 9 fields 1 a", "rpush ids 1", "hset w-1 a 4 b 5", "hexpire w-1 9 fields 1 a"):
        run(client, line)
    run(client, "hsetex all ex 9 fields 1 a 1")
    client.now_ms += 9000
    assert run(client, read) == reply
    assert not client.failures


def test_key_is_deleted_with_its_last_field_lazily_and_actively() -> None:
    client = EngineClient()
    for line in ("hsetex seen ex 9 fields 2 a 1 b 2", "hsetex unseen ex 9 fields 2 a 1 b 2", "hsetex later ex 10 fields 1 a 1"):
        run(client, line)
    client.now_ms += 9000
    assert run(client, "hget seen a") == "nil"
    assert run(client, "exists seen") == "0"
    client.keyspace.maintain(lambda: False)
    assert run(client, "keys *") == "later"


def test_hash_without_field_ttls_returns_to_the_normal_encoding() -> None:
    client = EngineClient()
    run(client, HASH)
    run(client, "hexpire h 9 fields 2 a b")
    assert run(client, "object encoding h") == "listpackex"
    run(client, "hpersist h fields 1 a")
    run(client, "hdel h b")
    assert run(client, "object encoding h") == "listpack"


def test_dump_includes_field_ttls_in_redis_format() -> None:
    client = EngineClient()
    for line in ("hset h a 1 b 2", "hpexpireat h 1800000100000 fields 1 a"):
        run(client, line)
    dump = client.run("dump", "h")
    payload = dump[dump.index(b"\n") + 1 : -2]
    # RDB_TYPE_HASH_METADATA: earliest deadline, field count, and per field its offset from that deadline plus 1 (0: no TTL).
    assert payload[:-10] == b"\x18" + (1800000100000).to_bytes(8, "little") + b"\x02" + b"\x01\x01a\x011" + b"\x00\x01b\x012"
    assert client.run("restore", "g", 0, payload) == b"+OK\r\n"
    assert run(client, "hpexpiretime g fields 2 a b") == "1800000100000 -1"
    # RDB_TYPE_HASH_LISTPACK_EX, as Redis 7.4 dumps a small one: `hset h a 1 b 2`, `hpexpireat h 1800000100000 fields 1 a`.
    from hypercache.core.dumps import crc64
    from hypercache.values.listpack import listpack

    packed = listpack([b"a", 1, 1800000100000, b"b", 2, 0])
    payload = b"\x19" + (1800000100000).to_bytes(8, "little") + bytes((len(packed),)) + packed + b"\x0c\x00"
    assert client.run("restore", "l", 0, payload + crc64(payload).to_bytes(8, "little")) == b"+OK\r\n"
    assert run(client, "hpexpiretime l fields 2 a b") == "1800000100000 -1"


@pytest.mark.parametrize(
    ("commands", "events"),
    [
        ("hset h a 1; hexpire h 9 fields 1 a; hpersist h fields 1 a; hpersist h fields 1 a", "hset hexpire hpersist"),
        ("hset h a 1 b 2; hexpire h 0 fields 1 a; hexpire h 9 xx fields 1 b; hexpire h 0 fields 1 b", "hset hdel hdel del"),
        ("hsetex h ex 9 fields 1 a 1; hsetex h px 0 fields 1 a 1", "hset hexpire hset hdel del"),
        ("hset h a 1 b 2; hgetex h fields 1 a; hgetex h ex 9 fields 1 a; hgetex h persist fields 1 a", "hset hexpire hpersist"),
        ("hset h a 1 b 2; hgetex h px 0 fields 1 a; hgetdel h fields 1 x; hgetdel h fields 1 b", "hset hdel hdel del"),
        ("hsetex h ex 9 fields 2 a 1 b 2; hset h c 3; wait; hmget h a b", "hset hexpire hset hexpired"),
        ("hsetex h ex 9 fields 2 a 1 b 2; wait; hget h a", "hset hexpire hexpired del"),
        ("hsetex h ex 9 fields 2 a 1 b 2; wait; tend", "hset hexpire hexpired del"),
        ("hsetex h ex 9 fields 1 a 1; hset h b 2; wait; hgetdel h fields 2 a b", "hset hexpire hset hexpired hdel del"),
        ("hsetex h ex 9 fields 1 a 1; hdel h a; wait; tend", "hset hexpire hdel del"),
        ("hset h f 1 g 2; hexpire h 9 fields 1 f; wait; hsetex h fxx px 10 fields 1 f v", "hset hexpire hexpired"),
    ],
)
def test_keyspace_events_match_redis(commands: str, events: str) -> None:
    listener = Listener("AK")
    for line in commands.split("; "):
        if line == "wait":
            listener.now_ms += 9000
            listener.keyspace.advance(listener.now_ms)
        elif line == "tend":
            listener.keyspace.maintain(lambda: False)
        else:
            listener.run(*line.split())
    assert [event for _, event in listener.seen] == events.split()


@pytest.mark.parametrize("size", [0, 600])
@pytest.mark.parametrize(("option", "ttls"), [("ex 100", "100 100"), ("", "-1 -1"), ("keepttl", "100 -1")])
def test_hsetex_sets_all_fields_after_it_has_replaced_the_last_one_with_a_deadline(size: int, option: str, ttls: str) -> None:
    client = EngineClient()
    client.run("hset", "h", "other", 0, *range(2 * size))
    run(client, "hsetex h ex 100 fields 1 a 1")
    assert run(client, f"hsetex h {option} fields 2 a 2 b 2") == "1"
    assert (run(client, "hmget h a b"), run(client, "httl h fields 2 a b")) == ("2 2", ttls)


def test_info_counts_expired_fields_until_resetstat() -> None:
    client = EngineClient()
    run(client, "hsetex h px 5 fields 2 a 1 b 2")
    client.now_ms += 5
    assert run(client, "hlen h") == "0"
    assert b"expired_subkeys:2\r" in client.run("info", "stats")
    run(client, "config resetstat")
    assert b"expired_subkeys:0\r" in client.run("info", "stats")


def with_many_expired_fields(monkeypatch: pytest.MonkeyPatch) -> EngineClient:
    """Return a client whose hash has the live fields a, b and c, and the expired ones 0 to 199."""
    monkeypatch.setattr(field_expiry, "_STEP_FIELDS_COUNT", 20)
    client = EngineClient()
    run(client, HASH)
    run(client, "hsetex h px 10 fields 200 " + " ".join(f"{number} 5" for number in range(200)))
    run(client, "hexpire h 100 fields 1 b")
    client.now_ms += 10
    return client


@pytest.mark.parametrize(
    ("request_", "removed"),
    [
        *((each, 0) for each in ("hget h 7", "hmget h a 7", "hlen h", "hexists h 7", "hstrlen h 7", "httl h fields 3 a b 7")),
        *((each, 0) for each in ("hscan h 0 count 500", "hset h x y", "hdel h a b c")),
        *((each, 0) for each in ("hrandfield h 3 withvalues", "hgetall h", "hkeys h", "hvals h")),
        *((each, 1) for each in ("hset h 7 x", "hsetnx h 7 x", "hdel h 7 7 a", "hincrby h 7 -1", "hincrbyfloat h 7 0.5")),
        *((each, 2) for each in ("hexpire h 900 fields 2 7 a", "hpersist h fields 2 7 b", "hgetdel h fields 2 7 a")),
        *((each, 2) for each in ("hgetex h persist fields 2 7 b", "hsetex h fnx keepttl fields 1 7 x")),
    ],
)
def test_command_leaves_the_expired_fields_that_it_does_not_name(
    monkeypatch: pytest.MonkeyPatch, request_: str, removed: int
) -> None:
    client, reference = with_many_expired_fields(monkeypatch), with_many_expired_fields(monkeypatch)
    while reference.run("ping") and reference.session.store.expire_fields():
        pass
    assert sorted(run(client, request_).split()) == sorted(run(reference, request_).split())
    # The number of fields is an argument too.
    assert (client.session.store.expired_fields, reference.session.store.expired_fields) == (removed, 200)
    for each in ("hlen h", "httl h fields 3 a b 7", "exists h"):
        assert run(client, each) == run(reference, each)
    assert pairs_of(client) == pairs_of(reference)


def pairs_of(client: EngineClient) -> dict[str, str]:
    words = run(client, "hgetall h").split()
    return dict(zip(words[::2], words[1::2], strict=True))


def test_random_fields_are_all_the_live_ones_and_no_others(monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_many_expired_fields(monkeypatch)
    assert {run(client, "hrandfield h") for _ in range(40)} == set(run(client, "hrandfield h -40").split()) == {"a", "b", "c"}


def test_scan_finds_all_live_fields_while_the_expired_ones_are_removed(monkeypatch: pytest.MonkeyPatch) -> None:
    client = with_many_expired_fields(monkeypatch)
    run(client, "hset h " + " ".join(f"x{number} v" for number in range(200)))
    cursor, found = "", set()
    while cursor != "0":
        cursor, *fields = run(client, f"hscan h {cursor or 0} count 30 novalues").split()
        found.update(fields)
        client.session.store.expire_fields()
    assert found == {"a", "b", "c", *(f"x{number}" for number in range(200))}
