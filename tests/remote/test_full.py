"""A standby that is out of memory."""

from __future__ import annotations

from tests.remote.pairs import ask, catch_up, pair

VALUE = b"x" * 20_000


def fill(cluster, prefix, count=50):
    for number in range(count):
        assert ask(cluster, "SET", f"{prefix}{number}", VALUE) == b"OK"


def limit_memory(cluster, room):
    keyspace = cluster.node(cluster.first).keyspace
    keyspace.maxmemory = keyspace.used_bytes() + room


def test_standby_with_room_for_the_source_but_not_for_both_key_sets_catches_up() -> None:
    source, standby = pair(1, 1, "replication.outbox=16")
    fill(source, "old")
    catch_up(source)
    limit_memory(standby, 300_000)
    source.link.is_down = True
    source.run(16.0)
    ask(source, "DEL", *[f"old{number}" for number in range(50)])
    fill(source, "new")
    source.run(1.0)
    source.link.heal()
    catch_up(source)
    assert ask(standby, "MGET", "old0", "new0") == [None, VALUE]
