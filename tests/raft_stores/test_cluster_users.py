"""ACL users in the cluster state."""

from typing import Any

import pytest
from msgspec.structs import replace
from twisted.internet.defer import Deferred, succeed
from twisted.internet.task import Clock

from hypercache.cluster.nodes.members import CAPABILITIES
from hypercache.cluster_state.entries import split_entry
from hypercache.cluster_state.machine import ControlMachine
from hypercache.cluster_state.state import ControlState
from hypercache.raft_stores.users import ClusterUsers
from hypercache.releases import USER_SOURCES_LEVEL
from tests.cluster_state.plane import founded
from tests.resp.exchange import EngineClient

OK = b"+OK\r\n"


class SharedUsers:
    """Nodes whose proposals commit immediately. `known` has the users recovered at start-up."""

    def __init__(self, count: int = 2, known: Any = None, feature_level: int = USER_SOURCES_LEVEL) -> None:
        state = founded().state
        members = {number: replace(member, capabilities=int(CAPABILITIES)) for number, member in state.members.items()}
        self.control = ControlMachine(replace(state, members=members))
        self.control.changed.subscribe(self._changed)
        self.clock = Clock()
        self.level: Deferred[None] = Deferred()
        self.doors = [EngineClient() for _ in range(count)]
        self.keepers = [ClusterUsers(self, self, self.clock, lambda _: known is None) for _ in range(count)]  # type: ignore[arg-type]
        recovered = None if known is None else replace(state, users=known)
        for number, (keeper, door) in enumerate(zip(self.keepers, self.doors, strict=True), 1):
            door.server.cluster.feature_level = lambda: feature_level
            keeper.serve(door.server.users, number, recovered, is_new=False, joins=False)

    def propose(self, data: bytes) -> Deferred[bytes]:
        return succeed(self.control.apply(1, 0, split_entry(data)[3]))

    def read(self) -> Deferred[None]:
        return self.level

    def run(self, node: int, *args: str) -> bytes:
        """Run a command on a node and return the reply, even if it is deferred."""
        door = self.doors[node]
        reply = door.run(*args)
        self.clock.advance(0)
        return reply or door.raw(b"")

    def _changed(self, before: ControlState, behind: ControlState) -> None:
        for keeper in self.keepers:
            keeper.changed(before, behind)


def test_user_created_at_one_node_can_log_in_at_all() -> None:
    cluster = SharedUsers()
    assert cluster.run(0, "acl", "setuser", "u", "on", ">x", "+get", "~*") == OK
    assert cluster.run(1, "auth", "u", "x") == OK
    assert cluster.run(1, "get", "k") == b"$-1\r\n"
    assert cluster.run(1, "set", "k", "v").startswith(b"-NOPERM")
    assert cluster.run(0, "acl", "deluser", "u", "nobody") == b":1\r\n"
    assert cluster.run(0, "auth", "u", "x").startswith(b"-WRONGPASS")


def test_concurrent_changes_of_a_user_are_both_applied() -> None:
    cluster = SharedUsers()
    cluster.run(0, "acl", "setuser", "u", "+get")
    for door, rule in zip(cluster.doors, ("+set", "+del"), strict=True):
        door.run("acl", "setuser", "u", rule)
    cluster.clock.advance(0)
    assert [door.raw(b"") for door in cluster.doors] == [OK, OK]
    assert cluster.control.state.users["u"].endswith(b"-@all +get +set +del")


def test_founder_accepts_a_password_before_its_cluster_is_in_the_log() -> None:
    cluster = SharedUsers(1)
    state = replace(cluster.control.state, feature_level=USER_SOURCES_LEVEL)
    cluster.control = ControlMachine(ControlState())
    cluster.keepers[0].start()
    cluster.level.callback(None)
    assert cluster.run(0, "config", "set", "requirepass", "x") == OK
    cluster.control.changed.subscribe(cluster._changed)
    cluster.control.adopt(replace(state, user_sources=cluster.control.state.user_sources))
    assert cluster.doors[0].server.users.settled
    assert cluster.run(0, "auth", "default", "y").startswith(b"-WRONGPASS")
    assert cluster.run(0, "auth", "x") == OK


@pytest.mark.parametrize(("level", "reply"), [(USER_SOURCES_LEVEL - 1, b"-ERR CONFIG SET failed"), (USER_SOURCES_LEVEL, OK)])
def test_node_that_has_not_caught_up_uses_its_known_feature_level(level: int, reply: bytes) -> None:
    cluster = SharedUsers(1, known={}, feature_level=level)
    assert cluster.run(0, "config", "set", "requirepass", "x").startswith(reply)
    assert bool(cluster.control.state.user_sources) == (reply == OK)


def test_restarted_node_uses_its_last_users_until_it_has_caught_up() -> None:
    cluster = SharedUsers(known={"default": b"off ~* &* +@all"})
    door, keeper = cluster.doors[0], cluster.keepers[0]
    keeper.start()
    door.connect()
    assert door.run("ping").startswith(b"-NOAUTH")
    # The replay passes through earlier states, which required no login.
    cluster.control.adopt(replace(cluster.control.state, users={"other": b"off resetchannels -@all"}))
    door.connect()
    assert door.run("ping").startswith(b"-NOAUTH")
    cluster.control.adopt(replace(cluster.control.state, users={"default": b"on nopass ~* &* +@all"}))
    cluster.level.callback(None)
    door.connect()
    assert door.run("ping") == b"+PONG\r\n"
