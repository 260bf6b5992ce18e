"""On a replicated store, the compiled core deletes keys and changes deadlines itself, and journals that as Python does."""

import pytest

from hypercache.store import Store
from tests.resp.exchange import EngineClient

MANY = " ".join(map(str, range(2000)))


def replicated(first, monkeypatch):
    """Return a client and its store, in which ``first`` has run and has been replicated. Python can no longer change keys."""
    client = EngineClient()
    client.keyspace.start_journals(lambda _: None)
    client.keyspace.alone = False
    client.run(*first.split())
    client.session.store.dirty.clear()
    for method in ("delete", "set_deadline"):
        monkeypatch.setattr(Store, method, lambda *_: pytest.fail("the command has entered Python"))
    return client, client.session.store


@pytest.mark.parametrize(
    ("first", "command"),
    [
        *[("SET k v", each) for each in ("DEL k", "UNLINK k none", "GETDEL k", "EXPIRE k -1", "GETEX k PXAT 1", "RENAME k new")],
        *[("RPUSH k v", each) for each in ("LPOP k", "LREM k 1 v", "LMOVE k new LEFT LEFT")],
        ("SADD k v", "SREM k v"),
        ("HSET k f v", "HDEL k f"),
        ("ZADD k 1 v", "ZREM k v"),
        pytest.param(f"RPUSH k {MANY}", "LTRIM k 1 0", id="large list"),
        pytest.param(f"ZADD k {MANY}", "ZREMRANGEBYRANK k 0 -1", id="large sorted set"),
    ],
)
def test_a_deletion_leaves_a_tombstone_that_is_later_than_the_record(first, command, monkeypatch):
    client, store = replicated(first, monkeypatch)
    stamp = store.record(b"k").stamp
    assert not client.run(*command.split()).startswith(b"-")
    assert (store.record(b"k"), store.dirty[b"k"]) == (None, 0)
    assert stamp < store.tombstone(b"k") < store.next_stamp()


@pytest.mark.parametrize("command", ["EXPIRE k 9", "PEXPIRE k 9000 LT", "GETEX k EX 9", "PERSIST k"])
def test_new_deadlines_are_journaled_with_the_last_replicated_version(command, monkeypatch):
    client, store = replicated("SET k v EX 100", monkeypatch)
    stamp = store.record(b"k").stamp
    client.run(*command.split())
    assert client.run("EXPIRE", "k", 5) == b":1\r\n"
    assert store.dirty == {b"k": stamp}
    assert store.record(b"k").stamp > stamp


@pytest.mark.medium
def test_a_new_deadline_does_not_hide_an_unreplicated_value(monkeypatch):
    client, store = replicated("SET k v", monkeypatch)
    client.run("SET", "k", "w")
    client.run("EXPIRE", "k", 5)
    assert store.dirty == {b"k": 0}


def test_a_new_deadline_keeps_the_chain_of_deltas_whole(monkeypatch):
    client, store = replicated(f"RPUSH k {MANY}", monkeypatch)
    stamp = store.record(b"k").stamp
    for command in ("RPUSH k a", "EXPIRE k 9", "RPUSH k b"):
        client.run(*command.split())
    assert store.operation_log.since(b"k", stamp, store.record(b"k").stamp) == [(b"RPUSH", b"k", b"a"), (b"RPUSH", b"k", b"b")]
