"""Keyspace events, and messages that follow a write, reach their subscribers only at its commit."""

from typing import Any

import pytest

from hypercache.resp.pubsub import held_messages
from tests.replication.test_held_replies import SHORT_SECONDS, Trio, entry_nodes, is_unknown

SET, PUBLISH = ("SET", "k", 1), ("PUBLISH", "news", "hello")
IN_PYTHON = ("CLIENT", "NO-TOUCH", "ON")
SCRIPT = "redis.call('SET', KEYS[1], 1) return redis.call('PUBLISH', 'news', 'hello')"
ANNOUNCE = "return redis.call('PUBLISH', 'news', 'hello')"
EVENT = "__keyspace@0__:k"


class Audience(Trio):
    """Has a subscriber at the primary and one at another node."""

    def __init__(self, command: str, *channels: str) -> None:
        super().__init__("resp.notify_keyspace_events=KA")
        self._subscribers = [self.cluster.client(number) for number in self.nodes.values()]
        for each in self._subscribers:
            each.send(command, *channels)
        self.cluster.run(SHORT_SECONDS)
        for each in self._subscribers:
            each.replies.clear()
        assert self.cluster.ask(self.primary, "SET", "earlier", 2) == b"OK"
        self.withhold_acks()

    def messages(self) -> list[bytes]:
        """Run for a while, and return the messages, which must be the same for both subscribers."""
        self.cluster.run(SHORT_SECONDS)
        one, other = ([reply[-1] for reply in each.replies] for each in self._subscribers)
        assert one == other
        return one

    def are_disconnected(self) -> list[bool]:
        return [each.is_closed for each in self._subscribers]

    def after_acks(self) -> list[bytes]:
        self.cluster.resume(self.slow)
        return self.messages()


@entry_nodes
@pytest.mark.parametrize("mode", [("PING",), IN_PYTHON], ids=["compiled", "Python"])
def test_an_event_is_published_at_the_commit(mode: tuple[str, ...], node: str) -> None:
    trio = Audience("SUBSCRIBE", EVENT)
    trio.cluster.client(trio.nodes[node]).send_all(mode, SET, ("DEL", "k"))
    assert trio.messages() == []
    assert trio.after_acks() == [b"set", b"del"]


FOLLOWERS = {
    "pipeline": [SET, PUBLISH],
    "Python": [IN_PYTHON, SET, PUBLISH],
    "transaction": [("MULTI",), SET, PUBLISH, ("EXEC",)],
    "transaction in Python": [IN_PYTHON, ("MULTI",), SET, PUBLISH, ("EXEC",)],
    "script": [("EVAL", SCRIPT, 1, "k")],
    "script after a write": [SET, ("EVAL", "return redis.call('PUBLISH', 'news', 'hello')", 0)],
    "shard channel": [SET, ("SPUBLISH", "news", "hello")],
    "flush": [("FLUSHDB",), PUBLISH],
}


@entry_nodes
@pytest.mark.parametrize("kind", FOLLOWERS)
def test_a_message_after_a_write_is_published_at_the_commit(kind: str, node: str) -> None:
    trio = Audience("SSUBSCRIBE" if kind == "shard channel" else "SUBSCRIBE", "news")
    replies = trio.cluster.client(trio.nodes[node]).send_all(*FOLLOWERS[kind])
    assert trio.messages() == []
    assert trio.after_acks() == [b"hello"]
    assert replies[-1] in (2, [b"OK", 2])


def test_the_messages_of_a_connection_keep_their_order() -> None:
    trio = Audience("SUBSCRIBE", "news", EVENT)
    client = trio.cluster.client(trio.primary)
    for command in (SET, ("PUBLISH", "news", 1), ("DEL", "k"), ("PUBLISH", "news", 2)):
        client.send(*command)
        trio.cluster.run(0.001)
    assert trio.messages() == []
    assert trio.after_acks() == [b"set", b"1", b"del", b"2"]


@pytest.mark.parametrize("commands", [[PUBLISH], [("MULTI",), PUBLISH, ("EXEC",)], [("GET", "k"), PUBLISH]], ids=len)
def test_a_message_does_not_wait_for_the_writes_of_others(commands: list[Any]) -> None:
    trio = Audience("SUBSCRIBE", "news", EVENT)
    trio.cluster.send(trio.primary, *SET)
    trio.cluster.run(0.01)
    trio.cluster.client(trio.primary).send_all(*commands)
    assert trio.messages() == [b"hello"]


@pytest.mark.parametrize("is_given_up", [False, True])
def test_a_message_is_refused_while_too_many_are_held(is_given_up: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(held_messages, "HELD_MESSAGES_MAX_BYTES", 10_000)
    trio, large = Audience("SUBSCRIBE", "news"), b"x" * 10_000
    first, second = (trio.cluster.client(trio.primary) for _ in range(2))
    first.send_all(SET, ("PUBLISH", "news", large))
    trio.cluster.run(0.01)
    if is_given_up:
        trio.cluster.node(trio.primary).sharding.replication.committer.discard()
        trio.cluster.run(0.01)
    second.send_all(SET, PUBLISH)
    trio.cluster.run(0.01)
    assert trio.after_acks() == [b"hello" if is_given_up else large]
    assert str(second.replies[1]).startswith("OOM ") is not is_given_up
    first.send_all(SET, ("PUBLISH", "news", "later"))
    assert trio.messages()[-1] == b"later"


def test_subscribers_of_events_are_disconnected_while_too_many_are_held(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(held_messages, "HELD_EVENTS_MAX_BYTES", 1)
    trio = Audience("SUBSCRIBE", EVENT)
    client = trio.cluster.client(trio.primary)
    client.send_all(SET, ("DEL", "k"))
    assert trio.messages() == []
    assert trio.are_disconnected() == [True, True]


def test_the_free_memory_limits_the_messages_before_the_events() -> None:
    trio = Audience("SUBSCRIBE", EVENT)
    client, memory = trio.cluster.client(trio.primary), trio.cluster.node(trio.primary).server.channels.held.memory
    memory.buffer_bytes = 1
    client.send_all(SET, PUBLISH, ("INCR", "k"))
    assert trio.messages() == []
    assert trio.are_disconnected() == [False, False]
    memory.is_exhausted = True
    trio.cluster.client(trio.primary).send("DEL", "k")
    assert trio.messages() == []
    assert trio.are_disconnected() == [True, True]
    trio.after_acks()
    assert str(client.replies[1]).startswith("OOM ")


FROM_OTHER_STORES = {
    "selects": [("EVAL", f"redis.call('SELECT', 0) redis.call('SET', 'k', 1) redis.call('SELECT', 'OWN') {ANNOUNCE}", 0)],
    "copies": [("EVAL", f"redis.call('SET', 'k', 1) redis.call('COPY', 'k', 'k', 'DB', 0) {ANNOUNCE}", 0)],
    "follows a write": [("SELECT", 0), SET, ("SELECT", "OWN"), ("EVAL", ANNOUNCE, 0)],
}


@pytest.mark.parametrize("kind", FROM_OTHER_STORES)
def test_a_script_in_a_store_without_replicas_publishes_at_the_commit(kind: str) -> None:
    trio = Audience("SUBSCRIBE", "news")
    trio.cluster.resume(trio.slow)
    client = trio.client_without_replicas(trio.primary)
    trio.withhold_acks()
    name = next(each for each in trio.cluster.state.stores if len(each) == 1)
    client.send_all(*([str(word).replace("OWN", name) for word in command] for command in FROM_OTHER_STORES[kind]))
    assert trio.messages() == []
    assert trio.after_acks() == [b"hello"]


def test_subscribers_of_the_events_of_writes_that_are_given_up_are_disconnected() -> None:
    trio = Audience("SUBSCRIBE", EVENT)
    trio.cluster.send(trio.primary, *SET)
    trio.cluster.run(0.01)
    trio.cluster.node(trio.primary).sharding.replication.committer.discard()
    assert trio.after_acks() == []
    assert trio.are_disconnected() == [True, True]


def test_the_messages_of_writes_that_are_given_up_are_dropped() -> None:
    trio = Audience("SUBSCRIBE", "news")
    client = trio.cluster.client(trio.primary)
    for command in (SET, PUBLISH):
        client.send(*command)
        trio.cluster.run(0.01)
    trio.cluster.node(trio.primary).sharding.replication.committer.discard()
    assert trio.after_acks() == []
    assert list(map(is_unknown, client.replies)) == [True, True]
    client.replies.clear()
    assert client.ask(*PUBLISH) == 2
    assert trio.messages() == [b"hello"]


@pytest.mark.parametrize("commands", [[SET], [("SET", "other", 1), PUBLISH]], ids=["event", "message"])
def test_a_reply_follows_the_delivery_of_its_held_messages(commands: list[Any]) -> None:
    trio = Trio("resp.notify_keyspace_events=KA")
    cluster, proxy = trio.cluster, trio.cluster.add_proxy()
    cluster.client(proxy).send("SUBSCRIBE", "news", EVENT)
    cluster.run(SHORT_SECONDS)
    cluster.pause(proxy)
    replies = cluster.client(trio.primary).send_all(*commands)
    cluster.run(SHORT_SECONDS)
    assert len(replies) < len(commands)
    cluster.resume(proxy)
    cluster.wait(lambda: len(replies) == len(commands), SHORT_SECONDS)
