"""What a standby has acknowledged is on all its replicas in sync, so that it survives a takeover."""

import pytest

from hypercache.cluster_state.commands import MemberLevel
from hypercache.slots import slot_of
from tests.remote.pairs import ask, catch_up, pair, status

pytestmark = pytest.mark.medium


def store_at(cluster, number):
    return cluster.node(number).keyspace.stores["default"]


def primary_and_replicas(standby):
    primary = standby.node(standby.first).sharding.ring.view.of("default").primaries[slot_of(b"k")]
    return primary, [each for each in standby.running() if each != primary]


def test_a_tombstone_that_only_a_replica_has_does_not_keep_a_record_out() -> None:
    source, standby = pair(1, 3)
    ask(source, "SET", "k", "v")
    catch_up(source)
    primary, replicas = primary_and_replicas(standby)
    # As after a deletion that the source has discarded.
    stamp = store_at(standby, primary).stamp + (1 << 64)
    for number in standby.running():
        store_at(standby, number).apply_delete(b"k", stamp)
    assert store_at(standby, primary)._tombstones.drop_some()
    for sender in source.node(source.first).parts.server.clients.server.cluster.remotes._member._senders.values():
        sender._repair_at = 0.0
    source.wait(lambda: store_at(standby, primary).contains(b"k"))
    catch_up(source)
    assert [store_at(standby, each).peek(b"k") for each in replicas] == [b"v", b"v"]


def test_a_primary_with_too_few_replicas_in_sync_acknowledges_nothing(monkeypatch) -> None:
    source, standby = pair(1, 3)
    primary, replicas = primary_and_replicas(standby)
    for number in replicas:
        monkeypatch.setattr(standby.node(number).sharding, "is_in_sync", lambda: False)
        standby.world.log.append(MemberLevel(number, 1, level=False))
    standby.run(1.0)
    assert standby.node(primary).sharding.ring.view.live == {primary}
    ask(source, "SET", "k", "v")
    source.run(3.0)
    assert status(source)["default"]["lag-keys"] == 1
    monkeypatch.undo()
    catch_up(source)
