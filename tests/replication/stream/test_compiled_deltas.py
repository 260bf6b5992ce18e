"""Units with deltas and small objects: the compiled sender and receiver leave the same values as Python."""

import random
from typing import TYPE_CHECKING, Any, Final

import pytest

from hypercache.changes.dispatcher import Sink
from hypercache.raft_stores.applier import Applier
from hypercache.raft_stores.command_replay import Replayer
from hypercache.values.streams import Stream
from hypercache.values.tags import Tagged, pack_tags
from tests.replication.stream.test_change_sender import Steady

if TYPE_CHECKING:
    from collections.abc import Iterator

    from tests.cluster.network import Network


NUMBERS: Final = " ".join(map(str, range(3000)))
# By key: the command that makes it large, and commands that the replica's core runs. `#` is a random number.
VALUES: Final = {
    "l": (f"RPUSH l {NUMBERS}", "RPUSH l # #|LPUSH l #|LPOP l|RPOP l 2|LREM l 1 #|LTRIM l 1 -1"),
    "s": (f"SADD s {NUMBERS}", "SADD s # x#|SREM s # #|SPOP s"),
    "h": (f"HSET h {NUMBERS}", "HSET h # #|HMSET h # #|HDEL h # #|HINCRBY h # -#"),
    # Its memory use makes it large, though its encoding is small.
    "z": (f"ZADD z {NUMBERS[:3490]}", "ZADD z #.5 #|ZADD z GT # #|ZINCRBY z # #|ZREM z #|ZREMRANGEBYRANK z 0 0|ZPOPMAX z"),
    "x": (f"XADD x * f {'v' * 20_000}", "XADD x * f # g #|XADD x MAXLEN ~ 900 * f #"),
}
PYTHON_COMMANDS: Final = "LMOVE l l LEFT RIGHT|XGROUP CREATE x g# 0|XSETID x 9999999999999-#"


def fail(command: str, error: Exception) -> None:
    pytest.fail(f"{command}: {error}")


class Large(Steady):
    """A cluster whose replicas have a large value of each type."""

    def __init__(self, net: Network, count: int = 3, replicas: int = 3) -> None:
        super().__init__(net, count, replicas)
        self.replayed: list[bytes] = []
        self._replayer, self._applier = Replayer(fail), Applier(fail)
        for node in self.nodes:
            node.applier.replay = self._replay
        # The keys of `VALUES` get hash tags of the writer's slots.
        self.names = {name: b"{%b}%b" % (key, name.encode()) for name, key in zip("lshzxtn", self.keys, strict=False)}
        self.keys = list(self.names.values())
        self.run(*(first for first, _ in VALUES.values()), f"SET t {'v' * 20_000}", "APPEND t !")
        self.assert_same()

    def assert_same(self) -> None:
        super().assert_same()
        # The core sends nothing while a dispatch is scheduled.
        self.net.clock.advance(0)

    def _replay(self, key: bytes, value: Any, commands: bytes) -> Any:
        self.replayed.append(commands)
        return self._replayer.replay(key, value, commands)

    def run(self, *commands: str) -> None:
        self._applier.begin(0)
        requests = [[self.names.get(word) or word.encode() for word in each.split()] for each in commands]
        self._applier.run(self.store, 2, requests)

    def run_random(self, forms: list[str], rounds: int) -> None:
        """Have the core send some units of random commands."""
        rng = random.Random(1)
        for _ in range(rounds):
            for form in rng.choices(forms, k=rng.randrange(1, 8)):
                self.run("".join(str(rng.randrange(900)) if each == "#" else each for each in form))
            assert self.told()
            self.net.run(0.002)


def frame_by_frame(transport: Any, data: bytes) -> Iterator[bytes]:
    while data:
        size = 14 + int.from_bytes(data[6:10])
        yield data[:size]
        data = data[size:]


def compiled_forms() -> list[str]:
    return [form for _, forms in VALUES.values() for form in forms.split("|")]


@pytest.mark.parametrize(("count", "replicas"), [(3, 3), (3, 2)])
def test_the_core_sends_and_applies_deltas_of_every_type(net: Network, count: int, replicas: int) -> None:
    cluster = Large(net, count, replicas)
    cluster.run_random([*compiled_forms(), "APPEND t #", "SETBIT t # 1", "XADD n MAXLEN 5 * f #", "DEL n"], 60)
    cluster.assert_same()
    assert (cluster.replayed, cluster.feed.failures) == ([], 0)
    sizes = {key: cluster.store.table.size_of(key) for key in cluster.keys}
    for node in cluster.nodes:
        assert all(node.store().table.size_of(key) in (0, pytest.approx(size, rel=0.2)) for key, size in sizes.items())


@pytest.mark.parametrize("is_split", [False, True], ids=["whole units", "single frames"])
def test_python_runs_the_other_commands_and_incomplete_units(net: Network, is_split: bool) -> None:
    cluster = Large(net)
    if is_split:
        net.change = frame_by_frame
    cluster.run_random(compiled_forms() + PYTHON_COMMANDS.split("|"), 60)
    cluster.assert_same()
    assert {each.split()[2].upper() for each in cluster.replayed} == {b"LMOVE", b"XGROUP", b"XSETID"}
    assert cluster.feed.failures == 0


def test_value_that_is_shorter_than_its_delta_is_sent_in_full_and_is_the_next_base(net: Network) -> None:
    cluster = Large(net)
    for commands in ([f"SETRANGE t 0 {'w' * 15_000}", *[f"LSET l 0 {'w' * 1000}"] * 30], ["APPEND t !", "RPUSH l a"]):
        cluster.run(*commands)
        assert cluster.told()
        cluster.assert_same()
    assert cluster.feed.failures == 0


def test_deadline_change_of_a_large_value_is_a_delta_without_commands(net: Network) -> None:
    cluster = Large(net)
    for commands in (["RPUSH l a", "APPEND t a"], ["EXPIRE l 100", "EXPIRE t 100"], ["PERSIST l", "PERSIST t"]):
        cluster.run(*commands)
        assert cluster.told()
        cluster.assert_same()
    assert (cluster.replayed, cluster.feed.failures) == ([], 0)


def test_exact_trim_of_a_stream_is_replayed(net: Network) -> None:
    cluster = Large(net)
    cluster.run(*[f"XADD x * f {'v' * 200}"] * 200)
    cluster.assert_same()
    cluster.replayed.clear()
    cluster.run("XTRIM x MAXLEN 150", "XADD x MAXLEN 100 * f v")
    assert cluster.told()
    cluster.assert_same()
    assert (len(cluster.reader.store().peek(cluster.names["x"])), cluster.replayed) == (100, [])


def test_delta_carries_the_deadline_and_keeps_the_tags(net: Network) -> None:
    cluster = Large(net)
    key = cluster.names["l"]
    cluster.store.put(key, Tagged(cluster.store.peek(key), pack_tags([b"tag"])))
    cluster.assert_same()
    for commands in (["RPUSH l a", "EXPIRE l 100"], ["RPUSH l b"], ["RPUSH l c", "PERSIST l"]):
        cluster.run(*commands)
        assert cluster.told()
        cluster.assert_same()
    assert (cluster.reader.store().table.tags(key), cluster.replayed) == (pack_tags([b"tag"]), [])


def test_replica_without_the_base_applies_nothing_and_gets_full_values(net: Network) -> None:
    cluster = Large(net)
    replica, key = cluster.reader.store(), cluster.names["s"]
    replica.table.put(key, replica.peek(key), 0, replica.table.stamp_of(key) - 1)
    cluster.run("RPUSH l a", "SADD s a")
    assert cluster.told()
    net.until(lambda: cluster.feed.failures)
    assert len(replica.peek(cluster.names["l"])) == 3000
    cluster.assert_same()
    assert cluster.feed.failures == 1


def test_delta_that_fails_halfway_is_not_run_again(net: Network) -> None:
    cluster = Large(net)
    cluster.reader.applier.replay = lambda *_: cluster.replayed.append(b"failed")
    cluster.run("RPUSH l a", "LMOVE l l LEFT RIGHT")
    assert cluster.told()
    cluster.assert_same()
    assert (cluster.replayed.count(b"failed"), cluster.feed.failures) == (1, 1)


def test_damaged_stream_in_a_unit_is_refused(net: Network, monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Large(net)
    with monkeypatch.context() as patch:
        patch.setattr(Stream, "fill", lambda *_: int("damaged"))
        cluster.run("XADD n * f v")
        assert cluster.told()
        net.until(lambda: cluster.feed.failures)
    assert cluster.reader.store().peek(cluster.names["n"]) is None
    assert len(cluster.reader.linked()) == 2


def test_replicas_with_different_versions_are_left_to_their_feeds(net: Network) -> None:
    cluster = Large(net)
    for feed in cluster.writer.replicator.feeds.values():
        feed.writer.versions.forget("default", cluster.names["l"])
        cluster.run("RPUSH l a")
        assert not cluster.told()
        cluster.assert_same()
        assert feed.failures == 0


def test_delta_does_not_change_the_value_that_a_snapshot_shares(net: Network) -> None:
    cluster = Large(net)
    replica, key = cluster.reader.store(), cluster.names["l"]
    snapshot, shared = replica.freeze(), replica.peek(key)
    cluster.run("RPUSH l a")
    assert cluster.told()
    cluster.assert_same()
    assert len(shared) == 3000
    del snapshot


def test_keys_of_deltas_are_kept_for_a_takeover_and_reported_to_sinks(net: Network) -> None:
    cluster = Large(net)
    received: list[bytes] = []
    sink = Sink()
    sink.received = lambda store, keys: received.extend(keys)  # type: ignore[method-assign]
    cluster.reader.replication.changes.add(sink)
    stream = cluster.reader.replication.inbound.by_node[cluster.writer.identity.node_id]
    position = stream.position
    cluster.run("RPUSH l a", "XADD n * f v")
    assert cluster.told()
    net.until(lambda: received)
    keys = {cluster.names["l"], cluster.names["n"]}
    assert (set(received), stream.close().keys_after(position)) == (keys, {"default": keys})
