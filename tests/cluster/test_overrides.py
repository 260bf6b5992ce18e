"""Cluster-wide values from CONFIG SET: partitions, restarts, older members, and precedence against the settings."""

from collections import deque
from types import SimpleNamespace
from typing import TYPE_CHECKING, Any

import pytest
from msgspec.structs import asdict

from hypercache.cluster.clients.overrides import ClusterOverrides
from hypercache.config import EncodingSettings
from hypercache.errors import CommandError
from hypercache.persistence.overrides import FILE_NAME, OverridesFile
from hypercache.resp.parameters import Parameter, Parameters
from hypercache.values.encoding_limits import Packing
from hypercache.wire import NodeType

if TYPE_CHECKING:
    from pathlib import Path


class Link:
    def __init__(self, peer: Member) -> None:
        self.peer = peer
        self.greeting = SimpleNamespace(node_type=NodeType.CACHE)

    def send(self, message: Any) -> None:
        self.peer.cluster.in_flight.append((self.peer, message))


class Member:
    """A member with the cluster-wide parameter `policy` and the local parameter `memory`."""

    def __init__(self, cluster: OverridesExchange, number: int, setting: str | None, now: float) -> None:
        self.cluster, self.now, self.policy = cluster, now, setting or "default"
        policy = Parameter("policy", lambda: self.policy, self._set_policy)
        self.parameters = Parameters([policy, Parameter("old-name", policy.read, policy.write, "policy"), Parameter("memory", str)])
        file = OverridesFile(cluster.directory / str(number))
        self.overrides = ClusterOverrides(self.parameters, {"policy": setting}, file, own_id=number, wall=lambda: self.now)

    def _set_policy(self, value: str) -> None:
        if value == "plug-in":
            raise ValueError("not installed")
        self.policy = value

    def set(self, value: str, name: str = "policy") -> None:
        self.policy = value
        assert self.overrides.share([name])
        self.cluster.deliver()


class OverridesExchange:
    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.in_flight: deque[tuple[Member, Any]] = deque()

    def start(self, number: int, setting: str | None = None, now: float = 1000.0) -> Member:
        return Member(self, number, setting, now)

    def connect(self, one: Member, other: Member) -> None:
        for sender, receiver in ((one, other), (other, one)):
            link: Any = Link(receiver)
            sender.overrides.link_up(link)
        self.deliver()

    def deliver(self) -> None:
        context: Any = SimpleNamespace(member=True, link=None)
        while self.in_flight:
            member, message = self.in_flight.popleft()
            member.overrides.handler().handle(context, message)


@pytest.fixture
def cluster(tmp_path: Path) -> OverridesExchange:
    return OverridesExchange(tmp_path)


def test_value_reaches_members_that_join_later_under_any_name(cluster: OverridesExchange) -> None:
    first, second, third = cluster.start(1), cluster.start(2, "own"), cluster.start(3)
    first.set("lru", "OLD-NAME")
    cluster.connect(second, third)
    cluster.connect(first, second)
    assert (second.policy, third.policy, third.overrides.all()) == ("lru", "lru", {"policy": "lru"})


def test_local_parameter_is_neither_shared_nor_reset(cluster: OverridesExchange) -> None:
    overrides = cluster.start(1).overrides
    assert not overrides.share(["memory"])
    with pytest.raises(CommandError, match="'memory' is not a cluster-wide parameter"):
        overrides.reset(["policy", "memory"])


def test_later_change_wins_after_a_partition(cluster: OverridesExchange) -> None:
    early, late = cluster.start(2), cluster.start(1, now=1001.0)
    early.set("lru")
    late.set("lfu")
    cluster.connect(early, late)
    assert (early.policy, late.policy) == ("lfu", "lfu")


def test_change_on_a_slow_clock_replaces_the_one_before_it(cluster: OverridesExchange) -> None:
    fast, slow = cluster.start(2, now=9000.0), cluster.start(1)
    cluster.connect(fast, slow)
    fast.set("lru")
    slow.set("lfu")
    assert fast.policy == "lfu"


def test_reset_restores_each_setting_and_a_returning_member_does_not_undo_it(cluster: OverridesExchange) -> None:
    first, second = cluster.start(1, "own"), cluster.start(2)
    cluster.connect(first, second)
    cluster.start(3, now=999.0).set("lru")
    second.set("lru")
    assert second.overrides.reset(["policy"]) == 1
    cluster.deliver()
    returned = cluster.start(3)
    assert returned.policy == "lru"
    cluster.connect(first, returned)
    assert (first.policy, second.policy, returned.policy) == ("own", "default", "default")


@pytest.mark.parametrize(
    ("before", "after", "expected"), [("a", "a", "lru"), ("a", "b", "b"), (None, "b", "b"), ("a", None, "default")]
)
def test_restart_keeps_the_value_unless_the_setting_was_edited(
    cluster: OverridesExchange, before: str | None, after: str | None, expected: str
) -> None:
    other = cluster.start(2)
    cluster.connect(cluster.start(1, before), other)
    other.set("lru")
    restarted = cluster.start(1, after)
    cluster.connect(restarted, other)
    assert (restarted.policy, other.policy) == (expected, expected)


@pytest.mark.parametrize(("overridden", "expected"), [(True, "edited"), (False, "default")])
def test_reloaded_setting_reaches_other_members_only_if_it_replaces_an_override(
    cluster: OverridesExchange, *, overridden: bool, expected: str
) -> None:
    edited, other = cluster.start(1), cluster.start(2)
    cluster.connect(edited, other)
    if overridden:
        other.set("lru")
    edited.policy = "edited"
    edited.overrides.reconfigured("policy", "edited")
    cluster.deliver()
    assert other.policy == expected
    other.set("lfu")
    assert cluster.start(1, "edited").policy == "lfu"


def test_member_that_cannot_use_a_value_keeps_its_own(cluster: OverridesExchange) -> None:
    first, second = cluster.start(1), cluster.start(2, "own")
    cluster.connect(first, second)
    first.set("plug-in")
    assert second.policy == "own"


def test_corrupt_file_does_not_prevent_the_start(cluster: OverridesExchange) -> None:
    cluster.start(1).set("lru")
    (cluster.directory / "1" / FILE_NAME).write_bytes(b'{"overrides": [\xff')
    assert cluster.start(1, "own").policy == "own"


def test_encoding_settings_default_to_the_limits_of_raft_stores() -> None:
    assert asdict(EncodingSettings()).items() <= asdict(Packing()).items()
