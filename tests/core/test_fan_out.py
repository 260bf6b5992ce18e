"""Batched pub/sub fan-out in the compiled core delivers the same messages as Python's immediate delivery."""

import random
import time

import pytest
from twisted.internet.task import Clock

from hypercache.core._compiled import FanOut, GlobSet
from hypercache.resp.glob import Glob
from hypercache.resp.pubsub.channels import CHANNEL, PATTERN, SHARD, Channels

NAMES = [*((CHANNEL, each) for each in (b"a", b"ab", b"b")), *((PATTERN, each) for each in (b"a*", b"*", b"?")), (SHARD, b"a")]


class Listener:
    """Session stub that records its messages."""

    def __init__(self, resp: int) -> None:
        self.resp = resp
        self.channels = {}
        self.listens = [0, 0, 0]
        self.received = b""

    def push(self, message: bytes) -> None:
        self.received += message


def gathering() -> Channels:
    channels = Channels()
    channels.clock = Clock()
    channels.fan_out = FanOut(channels)
    return channels


@pytest.mark.parametrize("seed", range(10))
def test_batched_delivery_matches_immediate_delivery(seed: int) -> None:
    rng = random.Random(seed)
    sides = [(channels, [Listener(2 + number % 2) for number in range(6)]) for channels in (gathering(), Channels())]
    for _ in range(400):
        act, who, name, size = rng.random(), rng.randrange(6), rng.choice(NAMES), rng.choice((0, 5, 50, 9000))
        told = []
        for channels, listeners in sides:
            if act < 0.1:
                channels.listen(listeners[who], name)
            elif act < 0.2:
                channels.leave(listeners[who], name)
            elif act < 0.3:
                if channels.clock is not None:
                    channels.clock.advance(0)
            elif name[0] != PATTERN:
                told.append(channels.publish(*name, b"%d " % size * (size // 5)))
        assert len(set(told)) <= 1
    gathered, at_once = sides
    gathered[0].clock.advance(0)
    assert [each.received for each in gathered[1]] == [each.received for each in at_once[1]]
    assert all(each.received for each in at_once[1])


def test_messages_beyond_one_batch_keep_their_order() -> None:
    channels, listener = gathering(), Listener(2)
    for name in (b"a", b"b"):
        channels.listen(listener, (CHANNEL, name))
    for number in range(5000):
        assert channels.publish(CHANNEL, b"ab"[number % 2 :][:1], b"%d" % number) == 1
    channels.clock.advance(0)
    assert [int(each) for each in listener.received.split(b"\r\n")[6::7]] == list(range(5000))


def test_subscriber_removed_during_delivery_does_not_affect_others() -> None:
    channels = gathering()
    listeners = [Listener(2) for _ in range(3)]
    for each in listeners:
        channels.listen(each, (CHANNEL, b"a"))
    listeners[0].push = lambda message: channels.leave_all(listeners[0])
    for _ in range(2):
        channels.publish(CHANNEL, b"a", b"x")
        channels.clock.advance(0)
    assert listeners[1].received == listeners[2].received == 2 * b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$1\r\nx\r\n"
    assert channels.publish(CHANNEL, b"a", b"x") == 2


class Slow(Listener):
    """Subscriber so slow that only a few fit in one reactor iteration."""

    def push(self, message: bytes) -> None:
        time.sleep(0.0002)
        super().push(message)


@pytest.mark.medium
def test_large_fan_out_yields_to_the_reactor_and_keeps_order() -> None:
    channels = gathering()
    listeners = [Slow(2 + number % 2) for number in range(200)]
    for each in listeners:
        channels.listen(each, (CHANNEL, b"a"))
    for number in range(3):
        assert channels.publish(CHANNEL, b"a", b"%d" % number) == 200
        channels.clock.advance(0)
    first = [len(each.received) for each in listeners]
    assert first[0]
    assert not first[-1]
    # Pending messages are delivered before a subscriber gets other output or unsubscribes.
    channels.flush(listeners[-1])
    channels.leave(listeners[-2], (CHANNEL, b"a"))
    assert listeners[-1].received.count(b"message") == listeners[-2].received.count(b"message") == 3
    assert not listeners[-3].received
    channels.publish(CHANNEL, b"a", b"3")
    turns = 0
    while channels.clock.getDelayedCalls():
        channels.clock.advance(0.001)
        turns += 1
    assert turns > 3
    for each in listeners:
        texts = [line for line in each.received.split(b"\r\n") if line in (b"0", b"1", b"2", b"3")]
        assert texts == [b"0", b"1", b"2", b"3"][: 3 if each is listeners[-2] else 4]


@pytest.mark.medium
def test_publish_waits_if_the_delivery_backlog_is_large() -> None:
    channels = gathering()
    listeners = [Slow(2) for _ in range(100)]
    for each in listeners:
        channels.listen(each, (CHANNEL, b"a"))
    for _ in range(30):
        channels.publish(CHANNEL, b"a", bytes(100_000))
        channels.clock.advance(0)
        received = [len(each.received) for each in listeners]
        assert max(received) - min(received) < 1_500_000
    while channels.clock.getDelayedCalls():
        channels.clock.advance(0.001)
    assert {each.received.count(b"message") for each in listeners} == {30}


@pytest.mark.medium
@pytest.mark.parametrize("seed", range(3))
def test_a_glob_set_returns_the_patterns_that_match_singly_in_the_order_of_their_addition(seed: int) -> None:
    rng, globs, model = random.Random(seed), GlobSet(), {}
    added = [b""]
    for _ in range(500):
        # The long prefix exceeds what the core matches itself.
        prefix = rng.choice([b"", b"", b"a" * 300])
        added.append(prefix + bytes(rng.choices(b"aab-]^**?[\\", k=rng.randrange(6))))
        text, removed = prefix + bytes(rng.choices(b"aab-*\\", k=rng.randrange(4))), rng.choice(added)
        model[added[-1]] = Glob(added[-1])
        globs.add(model[added[-1]])
        model.pop(removed, None)
        globs.discard(removed)
        matching = [pattern for pattern, glob in model.items() if glob.matches_all or glob.matches(text)]
        assert (globs.matching(text), len(globs)) == (matching, len(model))
