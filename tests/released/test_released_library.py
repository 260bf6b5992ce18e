"""What the pages of the first release show of the library, used as they show it."""

import importlib
import random
from typing import Any

from twisted.internet.defer import succeed
from twisted.logger import LogPublisher
from zope.interface import implementer
from zope.interface.verify import verifyObject

from hypercache.config import Settings
from hypercache.interfaces import IFrameLayer, IFrameLayerFactory
from hypercache.net.layers.stack import FrameLayer
from hypercache.net.metrics import MessageMetrics
from hypercache.net.tracing import Tracer, mark_traced
from hypercache.raft import Options
from hypercache.raft_driver.driver import ConsensusLimits
from hypercache.slots import slot_of
from hypercache.store import Keyspace, built_in_policies, policy_named
from hypercache.testing.raft.group import SimulatedGroup
from hypercache.testing.raft.nemesis import Faults, Nemesis
from hypercache.testing.raft.node import NodeSettings
from hypercache.wire import SCHEMA, Decoder, Extension, encode_extended
from hypercache.wire.document import message_table
from hypercache.wire.messages import Heartbeat

NAMES = """
hypercache.wire SCHEMA Capability Decoder ErrorCode Extension Message More NodeType Operation Schema Status encode_extended
hypercache.wire.kinds Part blob length u8 u16 u32 u64
hypercache.wire.extension decode_extended encode_extension TraceLoopError
hypercache.wire.header HEADER
hypercache.wire.document message_table
hypercache.wire.signing DIALLER KEY_BYTES LISTENER derive_keys proof verify_proof sign verify
hypercache.wire.messages Hello HelloReply ReplicateData Heartbeat GenericError Command CommandReply SchemaRequest SchemaResponse
hypercache.wire.events Extended PartArrived UnknownType Malformed BadVersion BadChecksum TooLarge Garbage Broken
hypercache.interfaces IMessageHandler IMessageHandlerFactory IRESPCommand IAuthProvider IAuthProviderFactory IAuthentication
hypercache.interfaces IFrameLayer
hypercache.interfaces IFrameLayerFactory IEvictionPolicy IStorageBackend IStorageBackendFactory ILoader ILoaderFactory
hypercache.interfaces IConflictResolver
hypercache.interfaces IReplicator
hypercache.errors HyperCacheError ConfigurationError WireError SchemaError PluginError AuthenticationError RequestError
hypercache.errors LinkLostError
hypercache.errors DeadlineError BusyError RefusedError CommandError BackendError BackendUnavailableError BackendRefusedError
hypercache.errors StorageError
hypercache.errors DiskFullError LogDamagedError
hypercache.store DEFAULT_STORE Candidate EvictionPolicy Keyspace Record Store built_in_policies policy_named store_name
hypercache.storage_tier StoredRecord
hypercache.net.tracing Exporter Span Tracer current_trace make_exporter mark_traced
hypercache.raft Raft Options Configuration RaftLog Ready Progress
hypercache.slots slot_of
hypercache.config Settings
hypercache.net.layers.stack FrameLayer LinkView RefusedFrame
hypercache.storage_tier.loading.read_through Loaded
hypercache.changes.version_vectors Version
hypercache.net.services Services
hypercache.net.peers.factory PeerContext
hypercache.net.metrics MessageMetrics LinkCounters
hypercache.net.peers.retry Retrying
hypercache.net.auth.handshake Handshake
hypercache.net.auth.identity mismatch
hypercache.resp.replies bulk nil
hypercache.resp.table command Command CommandTable
hypercache.resp.session Session
hypercache.raft_driver.driver ConsensusLimits
hypercache.raft_driver.contracts Storage Journal Transport StateMachine
hypercache.testing.raft.group SimulatedGroup
hypercache.testing.raft.nemesis Faults Nemesis
hypercache.testing.raft.node NodeSettings
"""
"""Those that a page gives with their module, and those in `__all__` of a package."""


def test_every_name_is_where_it_was() -> None:
    lines = [line.split() for line in NAMES.split("\n") if line]
    gone = [f"{module}.{name}" for module, *names in lines for name in names if not hasattr(importlib.import_module(module), name)]
    assert not gone


def test_frames_are_made_and_read() -> None:
    beat = Heartbeat(7, 8, 9)
    frame = beat.encode_frame()
    # The bytes are frozen: version 0x01 of the protocol is what any peer may speak.
    assert frame.hex() == "48435241013200000018359b7602000000000000000700000000000000080000000900000000"
    assert Heartbeat.decode_payload(frame[14:]) == beat
    assert Decoder().feed(frame + frame) == [beat, beat]
    decoder = Decoder()
    decoder.extended = True
    event: Any
    (event,) = decoder.feed(encode_extended(beat, Extension(exchange=5)))
    assert (event.message, event.extension.exchange) == (beat, 5)


def test_keys_have_the_slots_that_they_had() -> None:
    assert [slot_of(key) for key in (b"123456789", b"{user}.a", b"{user}.b")] == [12739, 5474, 5474]


def test_a_store_can_be_used_by_itself() -> None:
    keyspace = Keyspace(origin=1, rng=random.Random(1), maxmemory=1 << 20, policy=policy_named("lru", built_in_policies()))
    keyspace.advance(1000)
    store = keyspace.by_name("default")
    assert store is not None
    store.put(b"k", b"v", 2000)
    assert (store.get(b"k"), len(store), store.deadline(b"k")) == (b"v", 1, 2000)
    keyspace.advance(2001)
    assert store.get(b"k") is None


def test_settings_have_their_defaults() -> None:
    settings = Settings()
    assert (settings.resp.listen, settings.persistence.mode, settings.memory.policy) == ("6379", "log", "none")


def test_traces_go_to_an_exporter_of_ones_own() -> None:
    class Mine:
        def export(self, span: Any) -> None:
            """Keep nothing."""

        def close(self) -> Any:
            return succeed(None)

    tracer = Tracer(Settings().tracing, rng=random.Random(1), wall=lambda: 1.0, node_id=1, exporter=Mine())
    assert tracer.child(tracer.root()) is not None
    LogPublisher().addObserver(mark_traced)


def test_a_layer_of_ones_own_sees_frames() -> None:
    seen: list[tuple[int, int]] = []

    class Sizes(FrameLayer):
        def send(self, frames: Any) -> None:
            seen.extend((message_type, len(payload)) for message_type, payload in frames)
            self.below.send(frames)

    @implementer(IFrameLayerFactory)
    class Factory:
        name, order, capability, base_peers = "sizes", 50, 0, True

        def layer(self, link: Any) -> Sizes:
            return Sizes()

    class End:
        def send(self, frames: Any) -> None:
            """Nothing is below."""

    verifyObject(IFrameLayerFactory, Factory())
    layer: Any = Sizes()
    layer.above = layer.below = End()
    verifyObject(IFrameLayer, layer)
    layer.send([(1, b"abc")])
    assert seen == [(1, 3)]


class Counter:
    """A state machine."""

    total = 0

    def prepare(self, data: bytes) -> bytes:
        return data

    def apply(self, index: int, client_id: int, data: bytes) -> bytes:
        self.total += int(data)
        return b"%d" % self.total

    def membership_changed(self, index: int, voters: Any, learners: Any) -> None:
        """It is all the same here."""

    def knows(self, client_id: int) -> bool:
        return True

    def take_forgotten(self) -> tuple[int, ...]:
        return ()

    def freeze(self) -> list[bytes]:
        return [b"%d" % self.total]

    def load(self, stream: Any) -> int:
        return int(b"".join(stream))

    def adopt(self, loaded: int) -> None:
        self.total = loaded


def test_a_state_machine_of_ones_own_runs_in_the_simulator() -> None:
    settings = NodeSettings(options=Options(election_ticks=4), limits=ConsensusLimits(tick=0.5, snapshot_after=1000, keep=5))
    group: Any = SimulatedGroup(7, voters=(1, 2, 3), settings=settings, machine=Counter)
    nemesis = Nemesis(group, Faults(every=4.0, loss=0.05, members=0.0))
    group.start()
    nemesis.start()
    sure = 0
    for number in range(60):
        answer = group.propose(1 + number % 3, b"1")
        group.run(1.0)
        sure += answer.called and not hasattr(answer.result, "value")
        answer.addErrback(lambda failure: None)
    nemesis.stop()
    group.run(20.0)
    totals = {node.machine.machine.total for node in group.nodes.values()}
    assert len(totals) == 1
    assert sure <= totals.pop() <= 60


def test_messages_are_listed_and_counted() -> None:
    assert "| 0x32 | Heartbeat |" in message_table()
    assert isinstance(MessageMetrics(SCHEMA).get_stats(), dict)
