"""SETs from base peers: the compiled fast path gives the same responses and records as the Python path."""

import random
from typing import Any

import pytest
from twisted.internet.task import Clock

from hypercache.changes.apply import Applier
from hypercache.limits import ERRORS_MAX_COUNT
from hypercache.replication.stream.handler import ReplicateHandler
from hypercache.store import Keyspace
from hypercache.wire.header import frame
from hypercache.wire.messages import Heartbeat, KeepAlive, ReplicateData
from tests.core.handing_over import receive_frames_in_python
from tests.net.peers.stubs import linked, peer_factory

NOW_MS = 1_800_000_000_000


class Counting(ReplicateHandler):
    """Counts the messages handled in Python."""

    handled = 0

    def handle(self, context: Any, message: ReplicateData) -> Any:
        self.handled += 1
        return super().handle(context, message)


class Target:
    """Node with a link from a base peer."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, *, compiled: bool, maxmemory: int = 0) -> None:
        if not compiled:
            receive_frames_in_python(monkeypatch)
        self.clock = Clock()
        self.keyspace = Keyspace(origin=1, rng=random.Random(1), maxmemory=maxmemory)
        self.keyspace.start_journals(lambda _: None)
        self.handler = Counting(Applier(self.keyspace))
        self.factory = peer_factory(self.handler, clock=self.clock)
        self.factory.wall = lambda: NOW_MS / 1000
        self.told: set[bytes] = set()
        self.factory.after_read = self.tell
        self.link, self.wire = linked(self.factory)
        self.read(ReplicateData(1, 0, "", b"first", b"").encode_frame())

    def tell(self) -> None:
        for store in self.keyspace.stores.values():
            self.told |= {store.name.encode() + key for key in store.dirty}
            store.dirty.clear()

    def read(self, *reads: bytes) -> Any:
        """Feed the reads to the link and return all observable state."""
        for data in reads:
            self.link.dataReceived(data)
            self.clock.advance(0)
        stores = self.keyspace.stores
        records = {(name, key): store.record(key) for name, store in stores.items() for key in list(store.keys())}
        meters = [self.factory.metrics.meter(kind) for kind in (0x20, 0x21)]
        return b"".join(self.wire.writes), records, self.told, self.link.ended, [(each.received, each.sent) for each in meters]


def frames(rng: random.Random) -> bytes:
    """Return a random frame, usually a SET."""
    life = rng.choice([0, 0, 1, 1_000_000, 1_000_001, 5 * 10**9, (1 << 64) - 1])
    key, value = b"k%d" % rng.randrange(20), rng.randbytes(rng.choice([0, 5, 70, 70, 70, 5000]))
    told = ReplicateData(rng.choice([1] * 9 + [2, 3, 9]), life, rng.choice([""] * 8 + ["default", "db1"]), key, value)
    others = [KeepAlive().encode_frame(), Heartbeat(1, 2, 3).encode_frame(), b"garbage", told.encode_frame()[:-1] + b"\0"]
    if rng.random() < 0.003:
        return frame(1, told.TYPE, told.encode_payload()[:-1])
    return rng.choice(others) if rng.random() < 0.05 else told.encode_frame()


@pytest.mark.parametrize("maxmemory", [0, 20_000])
@pytest.mark.parametrize("seed", range(15))
def test_responses_and_records_match_python(monkeypatch: pytest.MonkeyPatch, seed: int, maxmemory: int) -> None:
    rng = random.Random(seed)
    stream = b"".join(frames(rng) for _ in range(200))
    cuts = sorted(rng.sample(range(len(stream)), rng.choice([0, 10, 500])))
    reads = [stream[begin:end] for begin, end in zip([0, *cuts], [*cuts, None], strict=True)]
    python, compiled = (Target(monkeypatch, compiled=each, maxmemory=maxmemory).read(*reads) for each in (False, True))
    assert compiled == python


def test_fast_path_resumes_after_a_frame_begun_in_python(monkeypatch: pytest.MonkeyPatch) -> None:
    target = Target(monkeypatch, compiled=True)
    stream = ReplicateData(1, 0, "", b"key", b"value").encode_frame() * 100
    target.read(stream[:5], stream[5:-3], stream[-3:])
    assert (target.handler.handled, target.factory.metrics.meter(0x20).received) == (2, 101)


def test_valid_frames_reset_the_error_count(monkeypatch: pytest.MonkeyPatch) -> None:
    target = Target(monkeypatch, compiled=True)
    sound = ReplicateData(1, 0, "", b"key", b"value").encode_frame()
    target.read(*[frame(7, 0x20, b""), sound] * (2 * ERRORS_MAX_COUNT))
    assert not target.link.ended
