"""Client connections with commands in the Raft log: no polling, back-pressure and disconnects."""

from typing import Any

import pytest
from twisted.internet.error import ConnectionDone
from twisted.internet.task import Clock
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure

from hypercache.changes.dispatcher import Changes
from hypercache.cluster.clients.tracking_sink import TrackingSink
from hypercache.cluster_state.commands import CreateStore, proposal
from hypercache.net.resp_server.factory import ClientFactory
from hypercache.net.resp_server.protocol import ClientProtocol
from hypercache.raft_stores.batches import batch_entry, encode_unit
from hypercache.raft_stores.gateway import Gateway
from hypercache.resp.replies import OK
from tests.net.client_port import client_factory, request
from tests.raft_stores.raft_log import ListLog, make_machine

SET = request(b"SET", b"k", b"v")
GET = request(b"GET", b"k")


class Wire(StringTransport):
    """In-memory transport that can be aborted or have a full buffer."""

    aborted = False
    full = False

    def write(self, data: bytes) -> None:
        super().write(data)
        if self.full and self.producer is not None:
            self.producer.pauseProducing()

    def abortConnection(self) -> None:
        self.aborted = True

    def taken(self) -> bytes:
        value: bytes = self.value()
        self.clear()
        return value


class Door:
    """A client port with one raft store."""

    def __init__(self, **limits: Any) -> None:
        self.clock = Clock()
        self.log = ListLog()
        self.machine = make_machine(self.clock.seconds)
        self.log.machines = [self.machine]
        self.factory: ClientFactory = client_factory(self.clock, self.clock.seconds, **limits)
        self.factory.server.keyspace.logged = self.machine.stores.stores  # type: ignore[attr-defined]
        self.gateway = Gateway(self.log, self.machine.stores, self.clock)
        self.log.commit(proposal(CreateStore("s", "raft")))

    def client(self) -> tuple[ClientProtocol, Wire]:
        client: Any = self.factory.buildProtocol(None)
        wire = Wire()
        client.makeConnection(wire)
        client.session.store = self.machine.stores.stores["s"]
        return client, wire

    def turn(self) -> None:
        self.clock.advance(0)
        self.log.deliver()


def test_replies_are_written_on_commit_without_polling() -> None:
    door = Door()
    client, wire = door.client()
    client.dataReceived(SET)
    door.clock.advance(0)
    assert door.clock.getDelayedCalls() == []
    assert wire.value() == b""
    door.log.deliver()
    assert wire.taken() == OK
    client.dataReceived(GET)
    door.turn()
    assert wire.taken() == b"$1\r\nv\r\n"


def test_a_transaction_is_one_entry_that_answers_all_its_commands() -> None:
    door = Door()
    client, wire = door.client()
    client.dataReceived(request(b"MULTI") + SET + GET + request(b"EXEC"))
    door.turn()
    assert wire.taken() == OK + b"+QUEUED\r\n" * 2 + b"*2\r\n" + OK + b"$1\r\nv\r\n"


def test_tracking_client_is_invalidated_by_log_entries() -> None:
    door = Door()
    server = door.factory.server
    changes = Changes(server.keyspace, door.clock)  # type: ignore[arg-type]
    TrackingSink(server.trackers, changes)
    server.trackers.clock = door.clock
    door.machine.stores.touched = changes.schedule_dispatch
    client, wire = door.client()
    client.dataReceived(request(b"HELLO", b"3") + request(b"CLIENT", b"TRACKING", b"ON") + GET)
    door.turn()
    wire.taken()
    # To this node it looks like a write by another member's client.
    door.log.commit(batch_entry([encode_unit(1, 2, [[b"SET", b"k", b"v", b"PX", b"5"]])]))
    door.clock.advance(0)
    assert wire.taken() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n"
    client.dataReceived(GET)
    door.turn()
    wire.taken()
    door.clock.advance(1)
    door.log.commit(batch_entry([]))
    door.clock.advance(0)
    assert wire.taken() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\nk\r\n"


def test_reading_pauses_only_if_a_waiting_client_sends_more() -> None:
    door = Door()
    client, wire = door.client()
    client.dataReceived(SET)
    assert wire.producerState == "producing"
    client.dataReceived(GET)
    assert wire.producerState == "paused"
    door.turn()
    assert wire.taken() == OK
    assert wire.producerState == "paused"
    door.turn()
    assert wire.taken() == b"$1\r\nv\r\n"
    assert wire.producerState == "producing"
    client.dataReceived(request(b"PING"))
    assert wire.taken() == b"+PONG\r\n"


def test_write_of_a_disconnected_client_is_applied_without_a_reply() -> None:
    door = Door()
    client, wire = door.client()
    other, others_wire = door.client()
    client.dataReceived(SET)
    other.dataReceived(SET)
    door.clock.advance(0)
    client.connectionLost(Failure(ConnectionDone()))
    door.log.deliver()
    assert wire.value() == b""
    assert others_wire.taken() == OK
    assert len(door.factory) == 1
    assert len(door.machine.stores.stores["s"]) == 1


def test_killed_client_gets_the_reply_to_its_write_and_runs_no_later_command() -> None:
    door = Door()
    client, wire = door.client()
    client.dataReceived(SET + GET)
    door.clock.advance(0)
    client.kill()
    door.log.deliver()
    door.turn()
    assert wire.disconnecting
    assert wire.value() == OK
    assert door.log.reads == 0
    client.connectionLost(Failure(ConnectionDone()))
    assert len(door.factory) == 0


def test_shutdown_waits_for_pending_replies_and_runs_no_later_commands() -> None:
    door = Door()
    client, wire = door.client()
    idle, idle_wire = door.client()
    drained: list[bool] = []
    client.dataReceived(SET + GET + SET)
    door.factory.drain(lambda: drained.append(True))
    assert idle_wire.disconnecting
    assert not wire.disconnecting
    client.dataReceived(SET)
    door.turn()
    assert wire.taken() == OK
    assert wire.disconnecting
    door.turn()
    assert door.log.reads == 0
    assert wire.value() == b""
    for each in (client, idle):
        each.connectionLost(Failure(ConnectionDone()))
    assert drained == [True]
    assert door.clock.getDelayedCalls() == []


@pytest.mark.parametrize("full", [False, True])
def test_replies_wait_for_a_client_that_is_not_reading(full: bool) -> None:
    door = Door()
    client, wire = door.client()
    wire.full = full
    client.dataReceived(request(b"PING") + SET + GET)
    assert wire.taken() == b"+PONG\r\n"
    door.turn()
    door.turn()
    if full:
        assert wire.value() == b""
        wire.full = False
        assert wire.producer is not None
        wire.producer.resumeProducing()
        door.turn()
    assert wire.taken() == OK + b"$1\r\nv\r\n"


def test_client_pause_delays_raft_writes() -> None:
    door = Door()
    client, wire = door.client()
    client.dataReceived(request(b"CLIENT", b"PAUSE", b"100") + SET)
    assert wire.taken() == OK
    # A paused client is still read, so that its close is noticed.
    assert wire.producerState == "producing"
    door.turn()
    assert wire.taken() == b""
    door.clock.advance(0.2)
    door.turn()
    assert wire.taken() == OK
    assert wire.producerState == "producing"
