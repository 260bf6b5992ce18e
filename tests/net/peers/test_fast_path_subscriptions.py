"""Subscriptions and barriers between members: the compiled path sends and handles the same messages as Python."""

from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.cluster.clients.barrier import ClusterBarrier
from hypercache.cluster.clients.pubsub import ClusterPubSub
from hypercache.resp.pubsub.channels import CHANNEL, Channels
from hypercache.wire import Extension
from hypercache.wire.extension import encode_extended
from hypercache.wire.messages import Barrier, BarrierPassed, Interest, Interests, Publish
from tests.core.handing_over import receive_frames_in_python
from tests.net.peers.stubs import extend, hello, linked, peer_factory

if TYPE_CHECKING:
    from collections.abc import Callable

NEWS = (CHANNEL, b"news")
INTERESTS = Interests((Interest(CHANNEL, 1, b"news"),))
BARRIER = Barrier(0, 0, False)


class Member:
    """One end of a link."""

    def __init__(self) -> None:
        self.clock, self.channels = Clock(), Channels()
        self.catching_up: list[Callable[[], None]] = []
        self.barrier = ClusterBarrier(self.clock, 0.5, lambda _, done: self.catching_up.append(done))
        self.pubsub = ClusterPubSub(self.channels, self.clock, on_prefix_interest=print, on_tracked_keys=print)
        self.barrier.before_round.subscribe(self.pubsub.flush)
        handlers: Any = [*self.pubsub.handlers(), self.barrier.handler()]
        self.link, self.wire = linked(peer_factory(*handlers, clock=self.clock))
        extend(self.link)
        self.link.member, self.link.greeting = True, hello()
        self.pubsub.link_up(self.link)
        self.barrier.link_up(self.link)

    def sent(self) -> list[tuple[int | None, Any]]:
        self.clock.advance(0)
        events: list[Any] = self.wire.events()
        return [(each.extension.exchange, each.message) for each in events]


@pytest.fixture(params=["python", "compiled"])
def member(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Member:
    if request.param == "python":
        receive_frames_in_python(monkeypatch)
    return Member()


@pytest.mark.parametrize("earlier", [[], [Publish(CHANNEL, b"a", b"m")]], ids=["idle link", "queued message"])
def test_request_follows_earlier_messages_and_its_response_ends_the_wait(member: Member, earlier: list[Publish]) -> None:
    passed: list[bool] = []
    member.pubsub.count_changed(NEWS, 1)
    member.barrier.wait(lambda: passed.append(True))
    for message in earlier:
        member.link.send(message)
    sent = member.sent()
    assert ([message for _, message in sent], passed) == ([*earlier, INTERESTS, BARRIER], [])
    member.link.dataReceived(encode_extended(BarrierPassed(), Extension(sent[-1][0], True)))
    assert passed == [True]


def test_subscriptions_are_sent_without_a_barrier_too(member: Member) -> None:
    member.pubsub.count_changed(NEWS, 1)
    assert member.sent() == [(None, INTERESTS)]


def test_member_responds_once_it_knows_the_subscription_or_has_caught_up(member: Member) -> None:
    requests = encode_extended(Barrier(7, 0, False), Extension(1)) + encode_extended(BARRIER, Extension(2))
    member.link.dataReceived(encode_extended(INTERESTS) + requests)
    assert (member.sent(), member.channels.count(NEWS)) == ([(2, BarrierPassed())], 1)
    member.catching_up[0]()
    assert member.sent() == [(1, BarrierPassed())]


def test_subscriptions_of_a_non_member_are_ignored(member: Member) -> None:
    member.link.member = False
    member.link.dataReceived(encode_extended(INTERESTS))
    assert member.channels.count(NEWS) == 0
