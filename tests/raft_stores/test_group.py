"""Raft stores on three real drivers: clients of different nodes see the same data."""

from typing import TYPE_CHECKING

import pytest

from hypercache.raft_stores.gateway import Gateway
from hypercache.raft_stores.named_stores import ClusterStores
from hypercache.resp.replies import OK
from hypercache.store import built_in_policies
from tests.raft_driver import drivers
from tests.raft_stores.raft_log import make_machine
from tests.resp.exchange import EngineClient, request

if TYPE_CHECKING:
    from hypercache.raft_stores.machine import ClusterMachine


class Node:
    """A client of one member, with its gateway to the log."""

    def __init__(self, group: drivers.Group, node_id: int) -> None:
        self.group = group
        self.member = group[node_id]
        self.client = EngineClient()
        self.open()

    def open(self) -> None:
        machine: ClusterMachine = self.member.machine  # type: ignore[assignment]
        self.machine = machine
        Gateway(self.member.driver, machine.stores, self.group.clock)
        stores = ClusterStores(self.member.driver, machine, self.client.keyspace, built_in_policies(), self.group.clock)
        machine.on_control.subscribe(stores.changed)
        self.client.server.cluster.stores = stores

    def send(self, *args: bytes | str | int) -> bytes:
        return self.client.raw(request(*args))

    def replies(self) -> bytes:
        """Wait for the pending replies and return them."""
        found: list[bytes] = []
        while self.client.engine.stalled:
            self.group.until(lambda: not self.client.engine.waiting)
            found.append(self.client.raw(b""))
        return b"".join(found)

    def run(self, *args: bytes | str | int) -> bytes:
        return self.send(*args) + self.replies()


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch) -> dict[int, Node]:
    monkeypatch.setattr(drivers, "Notes", make_machine)
    group = drivers.Group(3, snapshot_after=4000)
    group.elect(1)
    nodes = {node_id: Node(group, node_id) for node_id in (1, 2, 3)}
    assert nodes[2].run("hypercache.store", "create", "s", "level", "raft") == OK
    for node in nodes.values():
        assert node.run("select", "s") == OK
    return nodes


def test_read_at_any_node_sees_an_earlier_write(nodes: dict[int, Node]) -> None:
    for number in range(30):
        writer, reader = nodes[1 + number % 3], nodes[1 + (number + 1) % 3]
        assert writer.run("set", "a", number) == OK
        assert reader.run("get", "a") == b"$%d\r\n%d\r\n" % (len(str(number)), number)


def test_concurrent_increments_are_applied_exactly_once(nodes: dict[int, Node]) -> None:
    replies: list[bytes] = []
    for _ in range(40):
        for node in nodes.values():
            node.send("incr", "n")
        for node in nodes.values():
            replies += node.replies().split()
    assert sorted(replies) == sorted(b":%d" % number for number in range(1, 121))
    group = nodes[1].group
    group.until(lambda: len({node.machine.stores.digest() for node in nodes.values()}) == 1)


def test_a_node_that_is_cut_off_serves_neither_reads_nor_writes_and_the_others_go_on(nodes: dict[int, Node]) -> None:
    group = nodes[1].group
    assert nodes[1].run("set", "a", "old") == OK
    group.cut.add(1)
    nodes[1].send("get", "a")
    group.until(lambda: nodes[2].member.driver.leads or nodes[3].member.driver.leads)
    assert nodes[2].run("set", "a", "new") == OK
    assert nodes[1].replies() == b"-CLUSTERDOWN no leader of the Raft group is known; try again\r\n"
    nodes[1].send("set", "a", "lost?")
    group.run(6)
    group.cut.clear()
    assert nodes[1].replies().startswith(b"-CLUSTERDOWN")
    assert nodes[1].run("get", "a") == b"$3\r\nnew\r\n"


def test_write_at_an_isolated_leader_has_an_unknown_outcome(nodes: dict[int, Node]) -> None:
    group = nodes[1].group
    group.cut.add(1)
    nodes[1].send("set", "a", 1)
    assert nodes[1].replies().startswith(b"-UNKNOWN ")
    assert not nodes[1].client.session.closing


def test_a_node_comes_back_from_its_snapshot_and_log_with_the_same_records(nodes: dict[int, Node]) -> None:
    group = nodes[1].group
    for number in range(60):
        assert nodes[1].run("set", f"k{number}", "v" * 200, "px", 10**6 + number) == OK
    group.until(lambda: nodes[3].member.disk.snapshot.index > 0)
    nodes[3].member.kill()
    assert nodes[1].run("set", "while away", 1) == OK
    nodes[3].member.start()
    again = Node(group, 3)
    assert again.run("select", "s") == OK
    assert again.run("get", "while away") == b"$1\r\n1\r\n"
    assert again.run("dbsize") == b":61\r\n"
    assert again.machine.stores.digest() == nodes[1].machine.stores.digest()
    assert not nodes[3].member.failures
