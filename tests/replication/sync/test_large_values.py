"""A large value that another node lacks is encoded in steps before it is sent."""

from __future__ import annotations

import random

import msgspec
import pytest

from hypercache import limits
from hypercache.remote._buffers import Buffers
from hypercache.remote.messages import LargeRecord, Query, Section, Unit
from hypercache.remote.source import copied_store
from hypercache.remote.source.sender import Sender
from hypercache.store import _encoded_ahead
from hypercache.store._encoded_ahead import EncodedAhead
from hypercache.values import Encoded, _versions, decoded, encoded
from tests.harness.regions import LISTEN, regions
from tests.harness.simulated import SimulatedCluster
from tests.remote.pairs import ask, catch_up, remote
from tests.store.test_large_snapshots import VALUES, content, create, write

PAIRS = [b"%d" % number for number in range(4000)]


@pytest.fixture
def outcomes(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Make small values count as large. The list says for each that was sent whether its encoding was used."""
    used, record = [], EncodedAhead.record

    def noted(self: EncodedAhead) -> object:
        used.append((found := record(self)) is not None)
        return found

    monkeypatch.setattr(EncodedAhead, "record", noted)
    for module in (_versions, _encoded_ahead):
        monkeypatch.setattr(module, "PIECE_BYTES", 1024)
    for module in (_encoded_ahead, copied_store):
        monkeypatch.setattr(module, "AHEAD_MIN_BYTES", 10_000)
    return used


def write_at_the_second_step(monkeypatch: pytest.MonkeyPatch, send: object) -> None:
    steps, step = [], EncodedAhead.step

    def interrupted(self: EncodedAhead) -> bool:
        steps.append(self)
        if len(steps) == 2:
            send()
        return step(self)

    monkeypatch.setattr(EncodedAhead, "step", interrupted)


@pytest.mark.parametrize("kind", [each for each in VALUES if each != "string"])
@pytest.mark.parametrize("steps", [0, 2, 1000])
def test_an_encoding_is_used_only_while_its_value_is_unchanged(outcomes: list[bool], kind: str, steps: int) -> None:
    client, rng = create(kind), random.Random(1)
    store = client.session.store
    ahead, stamp = EncodedAhead(store, b"k", store.record(b"k")), store.table.stamp_of(b"k")
    is_complete = not all(ahead.step() for _ in range(steps))
    assert is_complete == (ahead.record() is not None) == (steps == 1000)
    if is_complete:
        assert encoded(decoded(Encoded(ahead.record().value))) == content(store)
    while store.table.stamp_of(b"k") == stamp:
        write(client, kind, rng)
    assert not ahead.step()
    assert ahead.record() is None


@pytest.mark.parametrize("is_written", [False, True])
def test_a_restarted_member_gets_large_values(outcomes: list[bool], monkeypatch: pytest.MonkeyPatch, is_written: bool) -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    primary = cluster.primary()
    other = primary % 3 + 1
    for command in (("SET", "{k}a", "v"), ("ZADD", "{k}", *PAIRS), ("SET", "{k}b", "v"), ("HSET", "{k}h", *PAIRS)):
        cluster.ask(primary, *command)
    cluster.run(0.2)
    source = cluster.node(primary).keyspace.stores["default"]
    if is_written:
        write_at_the_second_step(monkeypatch, lambda: [cluster.send(primary, "PEXPIRE", key, 10**9) for key in ("{k}", "{k}h")])
    cluster.kill(other)
    cluster.start(other)
    cluster.wait(lambda: cluster.counts() == [4, 4, 4] and cluster.is_ready(other))
    cluster.run(0.5)
    copy = cluster.node(other).keyspace.stores["default"]
    assert all(copy.record(key) == source.record(key) for key in source.keys())  # noqa: SIM118
    assert outcomes.count(True) >= 2 or is_written
    assert all(outcomes) != is_written


@pytest.mark.slow
@pytest.mark.parametrize(("sharding", "is_written"), [("off", False), ("on", False), ("off", True)])
def test_a_standby_gets_large_values(
    outcomes: list[bool], monkeypatch: pytest.MonkeyPatch, sharding: str, is_written: bool
) -> None:
    source, standby = regions(1, 1, settings=(LISTEN, f"cluster.sharding={sharding}"))
    for command in (("MSET", *PAIRS[:200]), ("ZADD", "z", *PAIRS), ("HSET", "h", *PAIRS)):
        ask(source, *command)
    if is_written:
        write_at_the_second_step(monkeypatch, lambda: source.send(source.first, "ZADD", "z", 1, "new"))
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    assert standby.counts() == [102]
    for command in (("ZRANGE", "z", 0, -1, "WITHSCORES"), ("HGETALL", "h")):
        assert ask(standby, *command) == ask(source, *command)
    assert sorted(outcomes) == [not is_written, True]


@pytest.mark.slow
def test_a_value_that_is_sent_to_a_standby_again_is_not_encoded_again(
    outcomes: list[bool], monkeypatch: pytest.MonkeyPatch
) -> None:
    source, standby = regions(1, 1, settings=(LISTEN,))
    ask(source, "RPUSH", "k", *[bytes(1000)] * (limits.MIB // 1000 + 1))
    send = Sender._send

    def send_and_end(self: Sender, *arguments: object, **options: bool) -> None:
        send(self, *arguments, **options)
        if outcomes == [True] and self._in_flight[-1].size > limits.MIB:
            self._end_session()

    monkeypatch.setattr(Sender, "_send", send_and_end)
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    assert (outcomes, ask(standby, "LLEN", "k")) == ([True, True], ask(source, "LLEN", "k"))


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_slices_of_buffers_decode_as_the_message(size: int) -> None:
    def unit(wrap: type) -> Unit:
        large = [LargeRecord(b"k", b"stamp", 5, wrap(data), True) for data in (bytes(range(200)), b"")]
        return Unit(1, 2, 3, 4, 5, 6, 7, [Section("s", batches=[b"batch"], large=large, query=Query(digests={1: 2}))], True)

    buffers = Buffers(unit(memoryview))
    data = b"".join(buffers[start : start + size] for start in range(0, len(buffers), size))
    assert msgspec.msgpack.decode(data, type=Unit) == unit(bytes)
