"""A subscriber gets all messages, or is disconnected. It is not disconnected if it cannot have missed one."""

import pytest

from hypercache.cluster.clients import _loss_reports
from hypercache.wire.messages import Publish
from tests.harness.simulated import SimulatedClient, SimulatedCluster

KINDS = {
    "channel": (("SUBSCRIBE", "news"), ("PUBLISH", "news")),
    "pattern": (("PSUBSCRIBE", "n*"), ("PUBLISH", "news")),
    "shard channel": (("SSUBSCRIBE", "news"), ("SPUBLISH", "news")),
    "keyspace event": (("SUBSCRIBE", "__keyspace@0__:news"), ("SET", "news")),
}
SETTLE_SECONDS = 12.0

pytestmark = pytest.mark.medium


class Stage:
    """Three nodes and a proxy. Only the primary has keys to serve."""

    def __init__(self) -> None:
        self.cluster = SimulatedCluster(3, "resp.notify_keyspace_events=KEA", sharded=False)
        self.proxy = self.cluster.add_proxy("resp.notify_keyspace_events=KEA")
        self.primary = self.cluster.primary()
        self.second, self.third = sorted({1, 2, 3} - {self.primary})

    def subscribe(self, number: int, *command: str) -> SimulatedClient:
        client = self.cluster.client(number)
        client.ask(*command or ("SUBSCRIBE", "news"))
        return client

    def subscribe_to_all(self, *numbers: int) -> list[SimulatedClient]:
        return [self.subscribe(number, *command) for number in numbers for command, _ in KINDS.values()]

    def cut_off(self, number: int) -> None:
        self.cluster.partition([number], {1, 2, 3, self.proxy} - {number})

    def break_link(self, one: int, other: int) -> None:
        link = self.link(one, other)
        self.cluster.world.machines[one].call_soon(link.cut, "a test")

    def link(self, one: int, other: int):
        return self.cluster.node(one).cluster_port.link_to(other)


def closed(*clients: SimulatedClient) -> list[bool]:
    return [each.is_closed for each in clients]


@pytest.mark.parametrize("where", ["third", "proxy"])
def test_subscribers_of_a_frozen_member_are_disconnected_before_any_later_message(where: str) -> None:
    stage = Stage()
    cluster, frozen = stage.cluster, getattr(stage, where)
    subscribers, healthy = stage.subscribe_to_all(frozen), stage.subscribe_to_all(stage.second)
    unconcerned = stage.subscribe(frozen, "SUBSCRIBE", "other")
    publisher = cluster.client(stage.primary)
    cluster.pause(frozen)
    for number in range(12):
        if number == 8:
            cluster.resume(frozen)
        publisher.send_all(("PUBLISH", "news", number), ("SPUBLISH", "news", number), ("SET", "news", number))
        cluster.run(1.0)
    cluster.run(SETTLE_SECONDS)
    assert closed(*subscribers, unconcerned) == [True] * 4 + [False]
    for each in subscribers[:3]:
        assert [int(reply[-1]) for reply in each.replies] == list(range(len(each.replies)))
    assert [(each.is_closed, len(each.replies)) for each in healthy] == [(False, 12)] * 4


def test_subscriber_of_events_is_disconnected_if_its_link_to_the_primary_breaks() -> None:
    stage = Stage()
    subscriber = stage.subscribe(stage.third, "SUBSCRIBE", "__keyevent@0__:expired")
    stage.break_link(stage.third, stage.primary)
    stage.cluster.wait(lambda: subscriber.is_closed, 2.0)


@pytest.mark.parametrize("is_broken", [False, True])
def test_replaced_link_disconnects_the_subscriber_only_if_it_takes_a_message_with_it(is_broken: bool) -> None:
    stage = Stage()
    subscriber, old = stage.subscribe(stage.third), stage.link(stage.second, stage.third)
    dialler, other = (stage.second, stage.third) if old.dialled else (stage.third, stage.second)
    connector = stage.cluster.node(dialler).cluster_port.membership._connector
    stage.cluster.world.machines[dialler].call_soon(connector.renew, stage.link(dialler, other))
    if is_broken:
        old.transport.write = lambda data: None
    for number in range(50):
        stage.cluster.send(stage.second, "PUBLISH", "news", number)
        stage.cluster.run(0.0005)
    assert stage.link(stage.second, stage.third) not in (old, None)
    stage.cluster.run(SETTLE_SECONDS)
    assert subscriber.is_closed == is_broken
    assert is_broken or len(subscriber.replies) == 50


def test_a_short_freeze_disconnects_nobody() -> None:
    stage = Stage()
    subscriber = stage.subscribe(stage.third)
    stage.cluster.pause(stage.third)
    stage.cluster.ask(stage.second, "PUBLISH", "news", 1)
    stage.cluster.run(2.0)
    stage.cluster.resume(stage.third)
    stage.cluster.run(SETTLE_SECONDS)
    assert (subscriber.is_closed, len(subscriber.replies)) == (False, 1)


@pytest.mark.parametrize("cut_off", ["second", "third"])
def test_subscribers_are_disconnected_during_a_long_partition_and_at_its_end(cut_off: str) -> None:
    stage = Stage()
    subscriber, sentinel = stage.subscribe(stage.third), stage.subscribe(stage.third, "SUBSCRIBE", "+switch-master")
    stage.cut_off(getattr(stage, cut_off))
    stage.cluster.run(SETTLE_SECONDS)
    assert closed(subscriber, sentinel) == [True, False]
    later = stage.cluster.client(stage.third)
    later.send("SUBSCRIBE", "later")
    stage.cluster.run(1.0)
    stage.cluster.ask(stage.second, "PUBLISH", "later", 1)
    stage.cluster.heal()
    stage.cluster.wait(lambda: later.is_closed, 60.0)


@pytest.mark.parametrize("has_many_channels", [False, True])
def test_a_broken_link_disconnects_only_those_that_may_have_missed_a_message(
    has_many_channels: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage = Stage()
    news, other = stage.subscribe(stage.third), stage.subscribe(stage.third, "SUBSCRIBE", "other")
    stage.cluster.ask(stage.second, "PUBLISH", "other", 1)
    if has_many_channels:
        monkeypatch.setattr(_loss_reports, "PUBLISHED_CHANNELS_MAX_BYTES", 0)
    stage.break_link(stage.second, stage.third)
    stage.cluster.send(stage.second, "PUBLISH", "news", 1)
    stage.cluster.run(SETTLE_SECONDS)
    assert news.is_closed
    assert other.is_closed or not has_many_channels


def test_a_broken_link_without_messages_disconnects_nobody() -> None:
    stage = Stage()
    subscriber = stage.subscribe(stage.third)
    for count, ends in enumerate([(stage.second, stage.third), (stage.third, stage.second)], 1):
        stage.break_link(*ends)
        stage.cluster.run(SETTLE_SECONDS)
        assert stage.cluster.ask(stage.second, "PUBLISH", "news", 1) == 1
        assert (subscriber.is_closed, len(subscriber.replies)) == (False, count)


def test_an_overflow_of_a_links_queue_disconnects_the_subscriber() -> None:
    stage = Stage()
    subscriber = stage.subscribe(stage.third)
    link = stage.link(stage.second, stage.third)
    link.outgoing.pauseProducing()
    stage.cluster.ask(stage.second, "PUBLISH", "news", 1)
    stage.cluster.world.machines[stage.second].call_soon(link.outgoing.cut)
    stage.cluster.run(1.0)
    assert (subscriber.is_closed, subscriber.replies) == (True, [])


def test_a_large_message_that_the_subscribers_node_refuses_disconnects_it() -> None:
    stage = Stage()
    subscriber, link = stage.subscribe(stage.third), stage.link(stage.third, stage.second)
    link.factory.parts.held = link.factory.parts.limit
    stage.cluster.send(stage.second, "PUBLISH", "news", b"x" * (link.longest[Publish.TYPE] + 1))
    stage.cluster.wait(lambda: subscriber.is_closed)


@pytest.mark.parametrize("stopped", ["primary", "second", "proxy"])
def test_a_graceful_restart_of_another_member_disconnects_nobody(stopped: str) -> None:
    stage = Stage()
    number = getattr(stage, stopped)
    subscribers = stage.subscribe_to_all(stage.third)
    stage.cluster.ask(number, "PUBLISH", "news", 1)
    stage.cluster.send(stage.third, "SET", "news", 1)
    stage.cluster.stop(number, durable=True)
    stage.cluster.run(SETTLE_SECONDS)
    stage.cluster.start(number)
    stage.cluster.run(SETTLE_SECONDS)
    assert closed(*subscribers) == [False] * 4


def test_a_new_or_removed_member_disconnects_nobody() -> None:
    stage = Stage()
    subscribers = stage.subscribe_to_all(stage.third)
    stage.cluster.add_proxy()
    for number in (stage.proxy, stage.second):
        assert stage.cluster.ask(stage.primary, "HYPERCACHE.NODE", "REMOVE", number) == b"OK"
        stage.cluster.run(SETTLE_SECONDS)
    assert closed(*subscribers) == [False] * 4


@pytest.mark.parametrize("killed", ["primary", "second", "proxy"])
def test_a_crash_disconnects_all_subscribers(killed: str) -> None:
    stage = Stage()
    subscribers = stage.subscribe_to_all(stage.third)
    stage.cluster.kill(getattr(stage, killed))
    stage.cluster.run(SETTLE_SECONDS)
    assert closed(*subscribers) == [True] * 4


@pytest.mark.parametrize("where", ["second", "proxy"])
@pytest.mark.parametrize("then", ["stays down", "restarts"])
def test_a_publisher_that_dies_just_after_its_link_disconnects_the_subscriber(where: str, then: str) -> None:
    stage = Stage()
    cluster, publisher, subscriber = stage.cluster, getattr(stage, where), stage.subscribe(stage.third)
    stage.cut_off(publisher)
    cluster.world.wires.reset(publisher, stage.third)
    cluster.run(0.01)
    assert cluster.ask(publisher, "PUBLISH", "news", 1) == 0
    cluster.kill(publisher, durable=True)
    cluster.heal()
    if then == "restarts":
        cluster.start(publisher)
    cluster.wait(lambda: subscriber.is_closed, 4.0 if then == "restarts" else SETTLE_SECONDS)


def test_a_publisher_that_repeats_its_boot_number_disconnects_the_subscriber() -> None:
    stage = Stage()
    subscriber, losses = stage.subscribe(stage.third), stage.cluster.node(stage.second).server.channels.remote.losses
    stage.link(stage.second, stage.third).when_lost().addCallback(lambda _: losses._since.clear())
    stage.break_link(stage.second, stage.third)
    stage.cluster.wait(lambda: subscriber.is_closed, 4.0)


@pytest.mark.parametrize("where", ["second", "proxy"])
@pytest.mark.parametrize("then", ["restarts", "is removed"])
@pytest.mark.parametrize("was_linked", [True, False])
def test_a_publisher_that_was_unreachable_before_the_subscription_and_dies_disconnects_it(
    where: str, then: str, was_linked: bool
) -> None:
    stage = Stage()
    cluster, publisher = stage.cluster, getattr(stage, where)
    if not was_linked:
        cluster.stop(stage.third, durable=True)
    stage.cut_off(publisher)
    if not was_linked:
        cluster.start(stage.third)
    cluster.run(SETTLE_SECONDS)
    subscriber = stage.subscribe(stage.third)
    assert cluster.ask(publisher, "PUBLISH", "news", 1) == 0
    cluster.kill(publisher, durable=True)
    cluster.heal()
    assert not subscriber.is_closed
    if then == "restarts":
        cluster.start(publisher)
    else:
        cluster.send(stage.primary, "HYPERCACHE.NODE", "REMOVE", publisher)
    cluster.wait(lambda: subscriber.is_closed, 60.0)


def test_a_publisher_whose_whole_run_was_unseen_disconnects_the_subscriber_at_its_next_start() -> None:
    stage = Stage()
    cluster, subscriber = stage.cluster, stage.subscribe(stage.third)
    cluster.stop(stage.second, durable=True)
    stage.cut_off(stage.second)
    cluster.start(stage.second)
    assert cluster.ask(stage.second, "PUBLISH", "news", 1) == 0
    cluster.kill(stage.second, durable=True)
    cluster.heal()
    cluster.start(stage.second)
    cluster.wait(lambda: subscriber.is_closed, SETTLE_SECONDS)


def test_a_rolling_restart_disconnects_no_subscriber_of_a_restarted_node() -> None:
    stage = Stage()
    subscribers = []
    for number in (stage.third, stage.second, stage.primary):
        stage.cluster.stop(number, durable=True)
        stage.cluster.start(number)
        subscribers.append(stage.subscribe(number))
        stage.cluster.run(SETTLE_SECONDS)
    assert closed(*subscribers) == [False] * 3


def test_a_publisher_that_dies_during_the_freeze_of_the_subscribers_node_disconnects_it() -> None:
    stage = Stage()
    subscriber = stage.subscribe(stage.third)
    stage.cluster.pause(stage.third)
    stage.cluster.run(7.0)
    stage.cluster.ask(stage.proxy, "PUBLISH", "news", 1)
    stage.cluster.kill(stage.proxy)
    stage.cluster.resume(stage.third)
    stage.cluster.wait(lambda: subscriber.is_closed)
