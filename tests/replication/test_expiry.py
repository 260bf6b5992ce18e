"""The primary replicates each expiry as a deletion, and the replicas only hide expired keys."""

from typing import TYPE_CHECKING, Any

import pytest

from hypercache.slots import SLOTS
from hypercache.store._limits import EXPIRY_GRACE_SECONDS, OLD_EXPIRY_GRACE_SECONDS
from tests.replication.test_held_replies import Trio, entry_nodes

if TYPE_CHECKING:
    from hypercache.store import Store


class Expired(Trio):
    """The key ``k`` has expired, and its primary has not noticed that yet."""

    def __init__(self, *options: str) -> None:
        super().__init__()
        cluster, self.name = self.cluster, "b" if options else "default"
        if options:
            assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "b", *options) == b"OK"
            cluster.run(1.0)
            self.primary = cluster.primary("b")
            self.other, self.slow = (each for each in (1, 2, 3) if each != self.primary)
            self.nodes = {"primary": self.primary, "other": self.other}
        cluster.node(self.primary).keyspace.expires_actively = False
        assert self.client(self.primary).ask("SET", "k", 1, "PX", 100) == b"OK"
        cluster.run(1.0)
        cluster.renew_leases()

    def client(self, number: int) -> Any:
        return self.cluster.client(number, self.name)

    def store(self, number: int) -> Store:
        return self.cluster.node(number).keyspace.stores[self.name]

    def holders(self) -> set[int]:
        return {number for number in self.cluster.running() if self.store(number).held(b"k") is not None}


@entry_nodes
@pytest.mark.parametrize("options", [(), ("CONFLICT", "version-vector")], ids=["stamps", "version vectors"])
def test_a_read_that_finds_a_key_expired_waits_for_its_deletion(options: tuple[str, ...], node: str) -> None:
    trio = Expired(*options)
    client = trio.client(trio.nodes[node])
    trio.withhold_acks()
    assert trio.held_until_acks(client.send("GET", "k")) == [None]
    assert trio.holders() == set()


def test_a_replica_only_hides_an_expired_key() -> None:
    trio = Expired()
    reader = trio.client(trio.other)
    assert [reader.ask("READONLY"), reader.ask("GET", "k")] == [b"OK", None]
    assert trio.holders() == {1, 2, 3}


def test_active_expiry_is_replicated() -> None:
    trio = Expired()
    trio.cluster.node(trio.primary).keyspace.expires_actively = True
    trio.cluster.run(0.5)
    assert trio.holders() == set()


def test_the_eviction_of_an_expired_key_is_replicated() -> None:
    trio = Expired()
    assert trio.cluster.ask(trio.primary, "CONFIG", "SET", "maxmemory-policy", "volatile-lru") == b"OK"
    assert trio.store(trio.primary).evict_among(b"\1" * SLOTS, 1) == 1
    trio.cluster.run(0.5)
    assert trio.holders() == set()


def test_a_successor_deletes_the_keys_that_have_expired() -> None:
    trio = Expired()
    trio.cluster.kill(trio.primary)
    trio.cluster.run(2.0)
    assert trio.holders() == set()


@pytest.mark.parametrize(("are_all_sent", "seconds"), [(True, EXPIRY_GRACE_SECONDS), (False, OLD_EXPIRY_GRACE_SECONDS)])
def test_a_replica_removes_an_expired_key_after_the_grace_period(are_all_sent: bool, seconds: float) -> None:
    trio = Expired()
    trio.cluster.node(trio.other).keyspace.await_expiries(are_all_sent=are_all_sent)
    trio.cluster.step_clocks(seconds - 3.0)
    trio.cluster.run(1.0)
    assert trio.other in trio.holders()
    trio.cluster.run(2.0)
    assert trio.other not in trio.holders()
    assert trio.primary in trio.holders()
