"""Client-side caching: CLIENT TRACKING invalidates a read key once, at no cost to other clients."""

from typing import Any
from unittest.mock import Mock

import pytest
from twisted.internet.task import Clock

from hypercache.changes.dispatcher import Changes
from hypercache.cluster.clients.tracking_sink import TrackingSink
from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp._limits import TRACKING_STEP_COUNT
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.pubsub.tracking import Trackers
from hypercache.resp.replies import NIL3, OK, bulk, integer
from tests.resp.exchange import EngineClient, request


class Client:
    """Client that collects push messages separately from its replies."""

    def __init__(self, node: Node, number: int, resp: int) -> None:
        self.node = node
        self.session = Session(number, node.door.keyspace, node.door.server, node.door.now_ms)
        self.session.resp = resp
        self.session.push = self._push
        self.engine = engine_for(self.session, node.door.server.table, RequestParser())
        self._pushed: list[bytes] = []

    def _push(self, message: bytes) -> None:
        self._pushed.append(message)

    def run(self, *args: bytes | str | int) -> bytes:
        replies: bytes = self.engine.feed(request(*args), self.node.door.now_ms)
        self.node.changes.schedule_dispatch()
        reply, mark, rest = replies.partition(b">2\r\n$10\r\ninvalidate")
        self._pushed.append(mark + rest)
        return reply

    def told(self) -> bytes:
        """Finish the iteration, then return and clear the push messages."""
        self.node.clock.advance(0)
        self.node.clock.advance(0)
        told, self._pushed = b"".join(self._pushed), []
        return told

    def kill(self) -> None:
        self.session.closing = True


class Node:
    """A standalone node and its clients."""

    def __init__(self) -> None:
        self.clock = Clock()
        self.door = EngineClient()
        self.changes = Changes(self.door.keyspace, self.clock)
        self.trackers = self.door.server.trackers
        self.trackers.clock = self.clock
        TrackingSink(self.trackers, self.changes)
        self.clients: list[Client] = []
        self.door.server.clients = self.clients  # type: ignore[assignment]

    def client(self, *options: str | int, resp: int = 3) -> Client:
        """Return a new client, with tracking enabled if options are given."""
        client = Client(self, len(self.clients) + 1, resp)
        self.clients.append(client)
        if options:
            assert client.run("CLIENT", "TRACKING", *options) == OK
        return client

    def expire(self) -> None:
        """Advance the clock by a second and run active expiry."""
        self.door.now_ms += 1000
        self.door.keyspace.advance(self.door.now_ms)
        self.door.keyspace.maintain(lambda: False)
        self.changes.schedule_dispatch()


def invalid(*keys: str) -> bytes:
    return b">2\r\n" + bulk(b"invalidate") + b"*%d\r\n" % len(keys) + b"".join([bulk(key.encode()) for key in keys])


CHANGES: dict[str, list[tuple[Any, ...]]] = {
    "set": [("SET", "k", 2)],
    "deleted": [("DEL", "k")],
    "given a deadline": [("PEXPIRE", "k", 5000)],
    "renamed": [("RENAME", "k", "other")],
    "changed by a script": [("EVAL", "return redis.call('incr', KEYS[1])", 1, "k")],
    "changed in a transaction": [("MULTI",), ("INCR", "k"), ("EXEC",)],
}


@pytest.mark.parametrize("commands", CHANGES.values(), ids=CHANGES)
def test_reader_gets_one_invalidation_per_read(commands: list[tuple[Any, ...]]) -> None:
    node = Node()
    reader, writer = node.client("ON"), node.client()
    writer.run("SET", "k", 1)
    assert reader.run("GET", "k") == bulk(b"1")
    assert reader.told() == b""
    for told in (invalid("k"), b""):
        for command in commands:
            assert not writer.run(*command).startswith(b"-")
        assert reader.told() == told
        writer.run("SET", "k", 1)
        assert reader.told() == b""


def test_write_before_the_read_causes_no_invalidation() -> None:
    node = Node()
    reader, writer = node.client("ON"), node.client()
    # All within one reactor iteration.
    writer.run("SET", "k", 1)
    reader.run("GET", "k")
    assert reader.told() == b""


@pytest.mark.parametrize("options", [(), ("BCAST",), ("BCAST", "NOLOOP")])
@pytest.mark.parametrize("by_a_read", [False, True])
def test_expiry_invalidates(options: tuple[str, ...], by_a_read: bool) -> None:
    node = Node()
    reader, other = node.client("ON", *options), node.client()
    reader.run("SET", "k", 1, "PX", 500)
    reader.run("GET", "k")
    reader.told()
    if by_a_read:
        node.door.now_ms += 1000
        other.run("GET", "k")
    else:
        node.expire()
    assert reader.told() == invalid("k")


def test_eviction_invalidates() -> None:
    node = Node()
    reader, writer = node.client("ON"), node.client()
    writer.run("SET", "k", 1)
    reader.run("GET", "k")
    assert node.door.keyspace.by_name("default").evict_among(b"\1" * 16384, 1) == 0  # type: ignore[union-attr]
    from hypercache.store import built_in_policies

    node.door.keyspace.policy = built_in_policies()["random"]
    node.door.keyspace.maxmemory = 1
    writer.run("SET", "other", "x")
    assert invalid("k") in reader.told()


@pytest.mark.parametrize("command", ["FLUSHALL", "FLUSHDB"])
def test_flush_invalidates_all_keys(command: str) -> None:
    node = Node()
    reader, lister, writer = node.client("ON"), node.client("ON", "BCAST"), node.client()
    reader.run("GET", "k")
    writer.run(command)
    assert reader.told() == lister.told() == b">2\r\n" + bulk(b"invalidate") + NIL3
    assert node.trackers.stats()["tracking_total_keys"] == 0


def test_bcast_sends_one_invalidation_per_prefix_and_iteration() -> None:
    node = Node()
    listener, writer = node.client("ON", "BCAST", "PREFIX", "a:", "PREFIX", "b:"), node.client()
    writer.run("MSET", "a:1", 1, "b:1", 1, "c:1", 1, "a:2", 1)
    writer.run("SET", "a:1", 2)
    assert listener.told() == invalid("a:1", "a:2") + invalid("b:1")
    assert node.trackers.stats() == {"tracking_total_keys": 0, "tracking_total_items": 0, "tracking_total_prefixes": 2}


@pytest.mark.parametrize("mode", [(), ("BCAST",)])
def test_noloop_suppresses_only_the_clients_own_writes(mode: tuple[str, ...]) -> None:
    node = Node()
    client, other = node.client("ON", "NOLOOP", *mode), node.client()
    for key in ("own", "both"):
        client.run("GET", key)
    client.run("SET", "own", 1)
    other.run("SET", "both", 1)
    assert client.told() == invalid("both")


def test_noloop_keeps_another_clients_write_in_the_same_iteration() -> None:
    node = Node()
    client, other = node.client("ON", "NOLOOP"), node.client()
    client.run("GET", "k")
    # Within one reactor iteration.
    other.run("SET", "k", 1)
    client.run("APPEND", "k", "x")
    assert client.told() == invalid("k")


def test_optin_and_optout_select_the_tracked_reads() -> None:
    for mode, answer, remembered in (("OPTIN", "YES", {"named"}), ("OPTOUT", "NO", {"before", "behind"})):
        node = Node()
        client, writer = node.client("ON", mode), node.client()
        client.run("GET", "before")
        assert client.run("CLIENT", "CACHING", answer) == OK
        client.run("GET", "named")
        client.run("GET", "behind")
        for key in ("before", "named", "behind"):
            writer.run("SET", key, 1)
        told = client.told()
        assert {key for key in ("before", "named", "behind") if invalid(key) in told} == remembered


def test_client_caching_applies_to_a_whole_transaction() -> None:
    node = Node()
    client, writer = node.client("ON", "OPTIN"), node.client()
    for command in (("CLIENT", "CACHING", "YES"), ("MULTI",), ("GET", "a"), ("GET", "b"), ("EXEC",), ("GET", "c")):
        client.run(*command)
    writer.run("MSET", "a", 1, "b", 1, "c", 1)
    assert client.told() == invalid("a") + invalid("b")


def test_redirect_delivers_to_a_subscribed_resp2_client() -> None:
    node = Node()
    listener, writer = node.client(resp=2), node.client()
    client = node.client("ON", "REDIRECT", 1, resp=2)
    client.run("GET", "k")
    writer.run("SET", "k", 1)
    assert listener.told() == b""
    listener.run("SUBSCRIBE", "__redis__:invalidate")
    client.run("GET", "k")
    writer.run("SET", "k", 2)
    assert listener.told() == b"*3\r\n" + bulk(b"message") + bulk(b"__redis__:invalidate") + b"*1\r\n" + bulk(b"k")
    assert client.run("CLIENT", "GETREDIR") == integer(1)
    assert client.told() == b""


def test_client_is_notified_of_a_broken_redirect() -> None:
    node = Node()
    node.client()
    client, writer = node.client("ON", "REDIRECT", 1), node.client()
    client.run("GET", "k")
    node.clients[0].kill()
    writer.run("SET", "k", 1)
    assert client.told() == b">2\r\n" + bulk(b"tracking-redir-broken") + integer(1)
    assert b"broken_redirect" in client.run("CLIENT", "TRACKINGINFO")


def test_oldest_keys_are_invalidated_at_the_table_limit() -> None:
    node = Node()
    client = node.client("ON")
    node.trackers.max_keys = 2
    for key in "abcd":
        client.run("GET", key)
    assert client.told() == invalid("a") + invalid("b")
    assert node.trackers.stats()["tracking_total_keys"] == 2
    node.trackers.max_keys = 1
    assert client.told() == invalid("c")


def test_writes_are_not_journalled_without_tracking_clients() -> None:
    node = Node()
    table = node.door.keyspace.by_name("default").table  # type: ignore[union-attr]
    assert (table.dirty, table.invalidated) == (None, None)
    client = node.client("ON")
    assert (table.dirty, table.invalidated) == ({}, {})
    client.run("GET", "k")
    client.engine.close()
    assert (table.dirty, table.received, table.invalidated) == (None, None, None)
    assert node.trackers.stats()["tracking_total_keys"] == 0


@pytest.mark.parametrize(
    ("options", "refusal"),
    [
        (("ON", "PREFIX", "a"), b"PREFIX option requires BCAST mode to be enabled"),
        (("ON", "BCAST", "OPTIN"), b"OPTIN and OPTOUT are not compatible with BCAST"),
        (("ON", "OPTIN", "OPTOUT"), b"You can't specify both OPTIN mode and OPTOUT mode"),
        (("ON", "REDIRECT", 99), b"The client ID you want redirect to does not exist"),
        (("ON", "BCAST", "PREFIX", "ab", "PREFIX", "a"), b"Prefix 'ab' overlaps with another provided prefix 'a'"),
        (("MAYBE",), b"syntax error"),
        (("ON", "PREFIX"), b"syntax error"),
    ],
)
def test_options_that_contradict_each_other_are_refused(options: tuple[str | int, ...], refusal: bytes) -> None:
    client = Node().client()
    assert client.run("CLIENT", "TRACKING", *options).startswith(b"-ERR " + refusal)
    assert client.session.tracking is None


def test_invalidation_precedes_the_reply_to_a_later_command() -> None:
    node = Node()
    reader, writer = node.client("ON"), node.client()
    reader.run("MGET", "k", "l")
    # All within one reactor iteration. Otherwise the reader would see the later write while still trusting its cached value of the
    # earlier one.
    writer.run("SET", "k", 1)
    writer.run("SET", "other", 2)
    replies, push = [], reader.session.push
    reader.session.push = lambda message: replies.append(message) or push(message)
    replies.append(reader.run("GET", "other"))
    node.trackers.max_keys = 1
    replies.append(reader.run("PING"))
    assert replies == [invalid("k"), bulk(b"2"), invalid("l"), b"+PONG\r\n"]


@pytest.mark.parametrize(
    ("command", "message"), [(("SET", "k", 1), invalid("k")), (("FLUSHALL",), b">2\r\n" + bulk(b"invalidate") + NIL3)]
)
def test_invalidation_of_a_clients_own_change_is_in_the_same_write_as_the_reply(command: tuple[Any, ...], message: bytes) -> None:
    node = Node()
    client = node.client("ON")
    client.run("GET", "k")
    assert client.engine.feed(request(*command), node.door.now_ms) == OK + message
    assert client.told() == b""


def test_invalidation_precedes_the_reply_to_a_pop_that_a_later_write_has_woken() -> None:
    node = Node()
    node.door.server.waiting = WaitQueues(node.door.server, node.clock)
    reader, writer = node.client("ON"), node.client()
    reader.run("GET", "k")
    assert reader.run("BLPOP", "jobs", 0) == b""
    output: list[bytes] = []
    reader.session.push = output.append
    writer.engine.feed(request("SET", "k", 1) + request("RPUSH", "jobs", "job"), node.door.now_ms)
    output.append(reader.engine.feed(b"", node.door.now_ms))
    assert output == [invalid("k"), b"*2\r\n" + bulk(b"jobs") + bulk(b"job")]


def test_invalidation_by_a_woken_move_follows_its_reply() -> None:
    node = Node()
    node.door.server.waiting = WaitQueues(node.door.server, node.clock)
    reader, writer = node.client("ON"), node.client()
    reader.run("LRANGE", "target", 0, -1)
    assert reader.run("BLMOVE", "source", "target", "LEFT", "LEFT", 0) == b""
    output: list[bytes] = []
    reader.session.push = output.append
    writer.engine.feed(request("RPUSH", "source", "job"), node.door.now_ms)
    output.append(reader.engine.feed(b"", node.door.now_ms))
    assert output == [bulk(b"job") + invalid("target")]


def test_script_tracks_the_keys_that_it_reads_whether_declared_or_not() -> None:
    node = Node()
    reader, writer = node.client("ON"), node.client()
    reader.run("EVAL", "return redis.call('get', 'read')", 1, "declared")
    writer.run("MSET", "declared", 1, "read", 1)
    assert reader.told() == invalid("read")


def test_overlap_is_found_among_many_prefixes() -> None:
    client = Node().client()
    options = [word for number in range(20_000) for word in ("PREFIX", f"{number}:")]
    reply = client.run("CLIENT", "TRACKING", "ON", "BCAST", *options, "PREFIX", "19999:a")
    assert reply.startswith(b"-ERR Prefix '19999:' overlaps with another provided prefix '19999:a'")
    assert client.run("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "ab", "PREFIX", "b") == OK
    reply = client.run("CLIENT", "TRACKING", "ON", "BCAST", "PREFIX", "a")
    assert reply.startswith(b"-ERR Prefix 'a' overlaps with an existing prefix 'ab'")


def test_all_keys_are_invalidated_by_name_in_steps() -> None:
    node = Node()
    client = Client(node, 1, 3)
    keys = [f"key{number}" for number in range(2 * TRACKING_STEP_COUNT + 1)]
    client.run("CLIENT", "TRACKING", "ON")
    client.run("MGET", *keys)
    node.trackers.invalidate_all()
    node.trackers.settle()
    assert node.trackers.here.count == TRACKING_STEP_COUNT + 1
    assert client.told() == b"".join(map(invalid, reversed(keys)))


def test_redirect_target_is_disconnected_if_another_worker_has_missed_changes() -> None:
    target = Mock(closing=False)
    Trackers().deliver_redirected(target, [[], [b"key"]])
    target.server.clients.get(target.client_id).finish.assert_called_once()
    target.push.assert_not_called()
