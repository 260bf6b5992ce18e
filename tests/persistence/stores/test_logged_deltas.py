"""Whatever happens between the changes to a large value, each logged delta finds its base during recovery."""

import random
from typing import Any, Final

import pytest

from hypercache.slots import SLOTS
from hypercache.store import Store
from hypercache.testing.sim.disk import SimulatedDisk
from hypercache.values import encoded
from hypercache.values.blobs import Blob
from tests.changes.pipes import replay
from tests.core.test_deltas import DEADLINES, LOG, VALUES, create, drawn, logging_node, pass_on, replica_of
from tests.filters.clients import TABLE
from tests.persistence.stores.nodes import StoreNode, client_of, copied

KEY_COMMANDS: Final = "RENAME k other,RENAME other k|COPY k other REPLACE|COPY k other REPLACE,RENAME other k|DEL other"


def recovered(node: StoreNode) -> Any:
    node.settle()
    return node.again(*LOG, disk=copied(node.disk)).held()


def receive(node: StoreNode, source: StoreNode, key: bytes = b"k") -> None:
    """Apply another node's record in full."""
    record = source.store.record(key)
    node.store.apply_put(key, encoded(record.held), record.deadline, record.stamp)


@pytest.mark.parametrize("command", ["RPUSH k a", "EXPIRE k 1000"])
@pytest.mark.parametrize("is_drained", [False, True])
def test_a_value_that_survives_a_flush_from_another_node_is_recovered(command: str, is_drained: bool) -> None:
    node, client = logging_node("list")
    floor = node.store.next_stamp()
    client.run(*command.split())
    if is_drained:
        node.changes.drain()
    node.store.apply_flush(floor)
    assert list(recovered(node)) == [b"k"]
    client.run("RPUSH", "k", "b")
    assert recovered(node) == node.held()


@pytest.mark.parametrize("loss", ["eviction", "discard"])
def test_a_value_that_returns_after_a_snapshot_without_it_is_recovered(loss: str) -> None:
    node, client = logging_node("list")
    other = replica_of(node)
    other.store.table.delete(b"k") if loss == "eviction" else other.store.discard_all()
    assert other.save() is None
    receive(other, node)
    client.run("RPUSH", "k", "a")
    pass_on(node.store, other.store)
    assert recovered(other) == node.held()


def test_a_snapshot_between_two_deadline_changes_of_a_batch_is_recovered(monkeypatch: pytest.MonkeyPatch) -> None:
    node, client = logging_node("list")
    freeze = Store.freeze

    def freeze_between_changes(store: Store, **options: bool) -> Any:
        client.run("EXPIRE", "k", 1000)
        frozen = freeze(store, **options)
        client.run("EXPIRE", "k", 2000)
        return frozen

    # This happens if the snapshot has waited for a script, and the log is busy when that ends.
    monkeypatch.setattr(Store, "freeze", freeze_between_changes)
    assert node.save() is None
    assert recovered(node) == node.held()


class Pair:
    """A primary and a replica with logs, whose disk jobs run only when they are stepped."""

    def __init__(self, kind: str, rng: random.Random) -> None:
        self.kind, self.rng = kind, rng
        self.primary = StoreNode(SimulatedDisk(), *LOG, node_id=1 << 40)
        self.replica = StoreNode(SimulatedDisk(), *LOG, node_id=2 << 40, clock=self.primary.clock)
        self.assign_roles()

    def assign_roles(self) -> None:
        self.primary.keyspace.alone = self.replica.keyspace.alone = False
        self.primary.store.owned, self.replica.store.owned = None, bytes(SLOTS)
        self.client = client_of(self.primary, TABLE if self.kind == "blob" else None)

    def edit(self) -> None:
        self.client.now_ms = self.primary.now_ms
        if not self.primary.store.contains(b"k"):
            create(self.client, self.kind)
        forms = self.rng.choices([VALUES[self.kind][1], DEADLINES, KEY_COMMANDS], [30, 5, 1])[0]
        # A read that finds nothing changes a consumer's idle time without a delta.
        forms = forms.replace("XREADGROUP", f"XADD k 2-* f #,XREADGROUP{self.rng.choice(('', ' CLAIM 0'))}")
        for words in " ".join(drawn(self.rng, forms)).split(","):
            self.client.run(*words.split())
        if type(value := self.primary.store.peek(b"k")) is Blob:
            # In a node, the plug-in loader does this.
            value.commit()

    def replicate(self) -> None:
        source, target = self.primary.store, self.replica.store
        for key in (b"k", b"other"):
            record, base = source.record(key), target.table.stamp_of(key)
            if record is None:
                target.apply_delete(key, source.tombstone(key))
            elif (commands := source.operation_log.commands_since(key, base, record.stamp)) is not None:
                assert target.apply_commands(key, commands, record.deadline, record.stamp, base, replay)
            elif record.stamp != base:
                receive(self.replica, self.primary, key)

    def step_disk(self) -> None:
        node = self.rng.choice((self.primary, self.replica))
        self.rng.choice((node.journal.work, node.own_journal.work, node.turn))()

    def save(self) -> None:
        self.rng.choice((self.primary, self.replica)).kept.save(lambda _: None, hurried=True)

    def pass_time(self) -> None:
        self.primary.clock.advance(self.rng.choice((0.01, 1, 30)))
        for node in (self.primary, self.replica):
            node.keyspace.advance(node.now_ms)
        self.primary.store.expire_fields()

    def fail_over(self) -> None:
        self.replicate()
        self.primary, self.replica = self.replica, self.primary
        self.assign_roles()

    def restart_replica(self) -> None:
        self.replicate()
        node = self.replica
        node.turn()
        while node.journal.work():
            pass
        identity = node.kept._identity
        self.replica = StoreNode(copied(node.disk), *LOG, boot=identity.boot + 1, clock=node.clock, node_id=identity.node_id)
        self.assign_roles()
        assert self.replica.held() == self.primary.held()


@pytest.mark.medium
@pytest.mark.parametrize("kind", VALUES)
def test_random_histories_of_a_primary_and_a_replica_are_recovered(kind: str) -> None:
    rng = random.Random(kind)
    pair = Pair(kind, rng)
    steps = {pair.edit: 40, pair.replicate: 15, pair.step_disk: 35, pair.save: 2, pair.pass_time: 4, pair.fail_over: 2}
    for _ in range(3):
        for step in rng.choices(list(steps), list(steps.values()), k=120):
            step()
        pair.restart_replica()
        pair.fail_over()
