"""The compiled `state_commands` and the Python path of the encoder give a replica the same data."""

import random

import hiredis

from hypercache.config.data_kinds import FIELD_TTLS
from hypercache.core.dumps import restore
from hypercache.external_replicas import encoder
from hypercache.limits import DELTA_VALUE_MIN_BYTES
from hypercache.values import rdb
from hypercache.values.rdb_modules import NO_CONVERTERS
from tests.resp import sequences
from tests.resp.exchange import EngineClient
from tests.transfer.data import FAR


def commands_for(store, keys):
    """Return each key's commands, with values in one encoding."""
    reader, found = hiredis.Reader(), {}
    reader.feed(b"".join(encoder.RedisEncoder(frozenset((FIELD_TTLS,)), NO_CONVERTERS).changes(store, keys)))
    while command := reader.gets():
        if command[0] == b"RESTORE":
            command[3] = b"".join(rdb.encode_value(restore(command[3])))
        found.setdefault(command[1], []).append(command)
    return found


def test_compiled_and_python_commands_are_equal(monkeypatch):
    from hypercache.core import _compiled

    client, rng = EngineClient(), random.Random(1)
    for number in range(150):
        client.raw(sequences.encoded(sequences.pipeline(rng, b"%d" % number)))
    for size in (0, 1, DELTA_VALUE_MIN_BYTES - 1, DELTA_VALUE_MIN_BYTES):
        client.run("SET", f"string{size}", bytes(size))
    client.run("MSET", "", "empty key", b"\0\xff\r\n", -7)
    client.run("ZADD", "scores", "inf", "a", "-inf", "b", 0.1, "c")
    client.run("HSETEX", "fields", "PXAT", FAR, "FIELDS", 1, "f", "v")
    store = client.session.store
    keys = [*store.keys(), b"missing"]
    for key in keys[::2]:
        client.run("PEXPIREAT", key, FAR)
    commands, others = _compiled.state_commands(store.table, keys, DELTA_VALUE_MIN_BYTES)
    assert all(name in commands for name in (b"SET", b"PXAT", b"RESTORE", b"UNLINK"))
    assert {b"fields", b"string%d" % DELTA_VALUE_MIN_BYTES} <= set(others)
    compiled = commands_for(store, keys)
    monkeypatch.setattr(_compiled, "state_commands", lambda _table, keys, _longest: (b"", keys))
    assert compiled.keys() == set(keys)
    assert compiled == commands_for(store, keys)
