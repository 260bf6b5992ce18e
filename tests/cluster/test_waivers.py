"""Waivers: a member confirms subscriptions without a barrier, and still no message is lost and no count is wrong."""

import random
from collections import deque
from types import SimpleNamespace
from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.cluster.clients._limits import WAIVED_CHANGES_SECONDS, WAIVER_CHANGES_MIN_COUNT, WAIVER_END_MAX_SECONDS
from hypercache.cluster.clients.pubsub import ClusterPubSub
from hypercache.cluster.clients.waivers import WAIVER
from hypercache.resp import Session
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD
from hypercache.wire import NodeType
from hypercache.wire.messages import Interests, Publish
from tests.resp.exchange import EngineClient, request
from tests.resp.execution.test_engine_parity import PythonClient

NEWS = (CHANNEL, b"news")


class Link:
    """One end of a link. Its messages stay in `sent` until the test delivers them."""

    conn, usable, extended, node_id = None, True, False, 1
    greeting = SimpleNamespace(node_type=NodeType.CACHE)

    def __init__(self) -> None:
        self.sent: deque[Any] = deque()
        self.send = self.sent.append


class Member:
    """A node with one client and one subscriber."""

    def __init__(self, clock: Clock, kind: type[EngineClient]) -> None:
        self.client, self.is_in_doubt, self.received = kind(), False, []
        self.channels = self.client.server.channels
        self.pubsub = ClusterPubSub(
            self.channels, clock, on_prefix_interest=print, on_tracked_keys=print, is_in_doubt=lambda: self.is_in_doubt
        )
        self.subscriber = Session(2, self.client.keyspace, self.client.server, self.client.now_ms)
        self.subscriber.push = self.received.append
        self.links: dict[Member, Link] = {}

    def is_waived(self, name: tuple[int, bytes] = NEWS) -> bool:
        """Subscribe, and return whether that needs no barrier."""
        return not self.channels.listen(self.subscriber, name)


class Cluster:
    def __init__(self, count: int = 3, kind: type[EngineClient] = EngineClient) -> None:
        self.clock = Clock()
        self.members = [Member(self.clock, kind) for _ in range(count)]
        self.first, self.second = self.members[:2]
        self.pairs = [(one, other) for one in self.members for other in self.members if one is not other]
        for one, other in self.pairs:
            self.connect(one, other)

    def connect(self, one: Member, other: Member) -> None:
        one.links[other] = Link()
        one.pubsub.link_up(one.links[other])

    def deliver(self, sender: Member, receiver: Member) -> None:
        message = sender.links[receiver].sent.popleft()
        (receiver.pubsub._on_publish if type(message) is Publish else receiver.pubsub._on_interests)(
            receiver.links[sender], message
        )

    def settle(self) -> int:
        """Deliver all messages, without letting time pass. Return their number."""
        count = 0
        self.clock.advance(0)
        while busy := [(one, other) for one, other in self.pairs if one.links[other].sent]:
            self.deliver(*busy[0])
            self.clock.advance(0)
            count += 1
        return count

    def churn(self, count: int = WAIVER_CHANGES_MIN_COUNT) -> int:
        """Change the first member's subscriptions. Return how many changes needed a barrier."""
        barriers = 0
        for number in range(count):
            barriers += (self.first.channels.leave if number % 2 else self.first.channels.listen)(
                self.first.subscriber, (CHANNEL, b"job")
            )
            self.settle()
        return barriers

    def run(self, member: Member, data: bytes) -> bytes:
        replies = member.client.raw(data)
        self.settle()
        return replies + member.client.raw(b"")


def test_frequent_changes_stop_costing_barriers_and_messages() -> None:
    cluster = Cluster()
    assert cluster.churn(1000) == WAIVER_CHANGES_MIN_COUNT
    assert cluster.first.is_waived()
    assert cluster.settle() == 0
    cluster.clock.advance(WAIVED_CHANGES_SECONDS)
    assert (cluster.settle(), cluster.second.channels.count(NEWS)) == (2, 1)


@pytest.mark.parametrize("kind", [EngineClient, PythonClient])
@pytest.mark.parametrize(
    ("commands", "replies", "messages"),
    [
        ([("publish", "news", "m")], b":2\r\n", 2),
        ([("spublish", "news", "m")], b":1\r\n", 1),
        ([("multi",), ("publish", "news", "m"), ("exec",)], b"+OK\r\n+QUEUED\r\n*1\r\n:2\r\n", 2),
        ([("eval", "return redis.call('publish', 'news', 'm')", 0)], b":2\r\n", 2),
        ([("pubsub", "numsub", "news")], b"*2\r\n$4\r\nnews\r\n:1\r\n", 0),
        ([("pubsub", "numpat")], b":1\r\n", 0),
    ],
)
def test_command_on_another_member_counts_and_reaches_waived_subscribers(kind, commands, replies, messages) -> None:
    cluster = Cluster(kind=kind)
    cluster.churn()
    assert all([cluster.first.is_waived(name) for name in (NEWS, (SHARD, b"news"), (PATTERN, b"n*"))])  # noqa: C419
    assert cluster.run(cluster.second, b"".join(request(*each) for each in commands)) == replies
    cluster.settle()
    assert b"".join(cluster.first.received).count(b"message") == messages
    assert not cluster.first.is_waived((CHANNEL, b"next"))


def test_other_commands_leave_the_waiver_in_place() -> None:
    cluster = Cluster()
    cluster.churn()
    assert cluster.second.client.raw(request("set", "a", 1) + request("rename", "a", "b")) == b"+OK\r\n" * 2
    assert (cluster.settle(), cluster.first.is_waived()) == (0, True)


def test_message_that_cannot_wait_reaches_a_waived_subscriber() -> None:
    cluster = Cluster()
    cluster.churn()
    assert cluster.first.is_waived()
    cluster.second.channels.publish(*NEWS, b"m")
    cluster.settle()
    assert len(cluster.first.received) == 1
    assert not cluster.second.channels.has_stale_counts


@pytest.mark.medium
def test_silent_holder_delays_commands_once_and_still_gets_their_messages() -> None:
    cluster = Cluster()
    cluster.churn()
    assert cluster.first.is_waived()
    assert cluster.second.client.run("publish", "news", 1) == b""
    cluster.clock.advance(WAIVER_END_MAX_SECONDS)
    assert cluster.second.client.raw(request("publish", "news", 2)).count(b":") == 2
    cluster.settle()
    assert len(cluster.first.received) == 2


def test_lost_link_ends_the_waiver_and_the_wait_for_it() -> None:
    cluster = Cluster(2)
    cluster.churn()
    assert cluster.second.client.run("publish", "news", "m") == b""
    for one, other in cluster.pairs:
        one.pubsub.link_down(one.links[other])
        cluster.connect(one, other)
    assert cluster.run(cluster.second, b"") == b":0\r\n"
    assert not cluster.first.is_waived()


@pytest.mark.parametrize("name", [(CHANNEL, b"__keyevent@0__:del"), (PATTERN, b"__key*"), (PATTERN, b"*"), (PATTERN, b"[_]*")])
def test_subscriptions_to_keyspace_events_are_never_waived(name) -> None:
    cluster = Cluster()
    cluster.churn()
    cluster.second.client.server.config.events.classes = "Eg"
    assert not cluster.first.is_waived(name)
    cluster.settle()
    cluster.run(cluster.second, request("set", "a", 1) + request("del", "a"))
    assert (len(cluster.first.received), cluster.first.is_waived()) == (1, True)


def test_member_that_may_have_lost_its_links_does_not_rely_on_waivers() -> None:
    cluster = Cluster()
    cluster.churn()
    cluster.first.is_in_doubt = True
    assert not cluster.first.is_waived()


@pytest.mark.medium
def test_member_that_grants_no_waiver_gets_one_request_and_is_always_waited_for() -> None:
    cluster, steps = Cluster(), []
    cluster.second.pubsub._on_step = lambda _, step: steps.append(step)
    assert (cluster.churn(400), len(steps)) == (400, 1)


def test_member_that_keeps_publishing_is_rarely_delayed() -> None:
    cluster, delayed = Cluster(2), 0
    for _ in range(1000):
        cluster.churn(2)
        delayed += cluster.second.channels.has_stale_counts
        assert cluster.run(cluster.second, request("publish", "news", "m")) == b":0\r\n"
    assert 1 < delayed < 6


@pytest.mark.parametrize("seed", range(5))
def test_confirmed_subscription_gets_every_later_message_in_any_interleaving(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    for limit in ("WAIVER_CHANGES_MIN_COUNT", "WAIVER_CHANGES_MAX_COUNT"):
        monkeypatch.setattr(f"hypercache.cluster.clients.waivers.{limit}", 2)
    rng, cluster = random.Random(seed), Cluster()
    confirmed: list[tuple[Member, bytes]] = []
    published = waived = 0
    for number in range(1500):
        member, action = rng.choice(cluster.members), rng.random()
        if action < 0.3:
            confirmed.append((member, b"%d" % number))
            if member.is_waived((CHANNEL, b"%d" % number)):
                waived += 1
                continue
            # The barrier.
            member.pubsub.flush()
            for other, link in member.links.items():
                while any(type(each) is Interests and each.interests[0].kind != WAIVER for each in link.sent):
                    cluster.deliver(member, other)
        elif action < 0.35 and confirmed:
            member.channels.publish(CHANNEL, rng.choice(confirmed[-3:])[1], b"m")
            published += 1
        elif action < 0.4:
            cluster.clock.advance(rng.choice([0, 0.1, 0.3]))
        elif busy := [(one, other) for one, other in cluster.pairs if one.links[other].sent]:
            cluster.deliver(*rng.choice(busy))
    cluster.settle()
    assert sum(len(member.received) for member in cluster.members) == published
    assert waived > 20
