"""A source that is empty, outdated or without a majority does not erase its standby, and STATUS names the cause."""

from copy import deepcopy

import pytest
from msgspec.structs import replace

from hypercache.cluster_state.commands import ChangeRemote
from hypercache.cluster_state.state import Role
from hypercache.remote import _limits
from hypercache.remote.source.copied_store import CopiedStore
from tests.harness.regions import LISTEN, Region, regions
from tests.remote.pairs import ask, catch_up, in_store, pair, remote, status, wait_for


def restart(cluster, while_down=bool):
    cluster.kill(cluster.first, durable=True)
    result = while_down()
    cluster.start(cluster.first)
    cluster.wait_ready(cluster.first)
    return result


def copy_directory(cluster):
    """Return a function that restores the data directory of a cluster's only node as it is now."""
    log, host = cluster.world.log, cluster.world.hosts[cluster.first]

    def save():
        return log.last, deepcopy(log.machine), host.applied, host.identity.boot, host.disk.images, list(host.disk.boots)

    saved = restart(cluster, save)

    def restore():
        last, log.machine, host.applied, host.identity.boot, host.disk.images, host.disk.boots = saved
        del log.terms[last + 1 :], log.times_ms[last + 1 :], log._states[last + 1 :]

    return lambda: restart(cluster, restore)


@pytest.mark.medium
def test_changes_move_the_checkpoint_so_that_a_recent_copy_of_the_files_is_noticed() -> None:
    source, standby = pair()
    source.run(2.0)
    copied = source.state.remotes["dr"].checkpoint
    source.run(2.0)
    assert standby.state.remotes["dr"].checkpoint == copied
    ask(source, "SET", "key", "1")
    source.run(2.0)
    assert standby.state.remotes["dr"].checkpoint > copied


@pytest.fixture
def short_checkpoints(monkeypatch):
    monkeypatch.setattr(_limits, "REMOTE_RECORD_SECONDS", 1.0)


@pytest.mark.slow
@pytest.mark.usefixtures("short_checkpoints")
@pytest.mark.parametrize("keeps_standby", [False, True])
def test_source_that_was_restored_from_a_copy_of_its_files_is_held(keeps_standby) -> None:
    source, standby = pair()
    restore = copy_directory(source)
    restart(source)
    ask(source, "SET", "key", "1")
    ask(source, "HYPERCACHE.STORE", "CREATE", "carts")
    source.run(3.0)
    restore()
    source.run(3.0)
    assert (ask(source, "GET", "key"), ask(standby, "GET", "key"), list(standby.state.stores)) == (None, b"1", ["carts"])
    for each in (source, standby):
        row = status(each)["default"]
        assert (row["state"], "restored" in row["reason"]) == ("held", True)
    assert "restored" in str(remote(standby, "PROMOTE", "dr"))
    if keeps_standby:
        remote(standby, "PROMOTE", "dr", "FORCE")
        source.wait(lambda: source.state.remotes["dr"].is_diverged)
    assert remote(source, "RESUME", "dr") == b"OK"
    catch_up(standby if keeps_standby else source)
    assert {ask(each, "GET", "key") for each in (source, standby)} == {b"1" if keeps_standby else None}


@pytest.mark.slow
@pytest.mark.usefixtures("short_checkpoints")
def test_source_that_was_restored_from_its_time_as_a_standby_is_held() -> None:
    standby, source = pair()
    assert remote(source, "PROMOTE", "dr") == b"OK"
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    restore = copy_directory(source)
    assert remote(source, "PROMOTE", "dr") == b"OK"
    ask(source, "SET", "key", "1")
    source.run(4.0)
    restore()
    source.run(6.0)
    assert (status(source)["default"]["state"], ask(standby, "GET", "key")) == ("held", b"1")


@pytest.mark.medium
def test_new_cluster_with_the_same_name_does_not_end_the_pair() -> None:
    source, standby = pair()
    ask(source, "HYPERCACHE.STORE", "CREATE", "carts")
    in_store(source, "carts", "SET", "key", "1")
    catch_up(source)
    source.kill(1)
    before, new = standby.state.remotes["dr"].pair_id, Region(1, LISTEN, neighbour=standby)
    new.run(1.0)
    for stores in ((), ("STORES", "1")):
        assert "store 'carts' has keys at the standby" in str(remote(new, "ADD", "dr", *standby.addresses, *stores))
        assert standby.state.remotes["dr"].pair_id == before


def test_clusters_that_add_each_other_at_once_form_no_cycle() -> None:
    one, other = regions(1, 1)
    replies = [a.send(a.first, "HYPERCACHE.REMOTE", "ADD", f"to{b.first}", *b.addresses) for a, b in ((one, other), (other, one))]
    one.wait(lambda: all(replies))
    assert max(len(each.state.remotes) for each in (one, other)) == 1


@pytest.mark.medium
def test_source_without_a_majority_says_so() -> None:
    source, standby = pair(2, 1)
    source.run(1.0)
    source.kill(2)
    source.run(8.0)
    assert str(ask(source, "SET", "key", "0")).startswith("CLUSTERDOWN")
    row = status(source)["default"]
    assert (row["state"], "majority" in row["reason"], row["lag-ms"] > 5000) == ("offline", True, True)
    source.start(2)
    source.wait_ready(1, 2)
    assert ask(source, "SET", "key", "1") == b"OK"
    catch_up(source)
    assert ask(standby, "GET", "key") == b"1"


@pytest.mark.medium
@pytest.mark.parametrize(
    "write",
    [("APPEND", "text", "2"), ("INCR", "text"), ("EXPIRE", "text", 100), ("HSET", "hash", "a", 2), ("SWAPDB", 0, 1), ("FLUSHALL",)],
)
@pytest.mark.parametrize("is_held", [False, True])
def test_change_on_a_single_node_reaches_the_standby(write, is_held) -> None:
    source, standby = pair()
    if is_held:
        source.kill(1)
        source.start(1)
        source.wait_ready(1)
        assert remote(source, "RESUME", "dr") == b"OK"
    ask(source, "SET", "text", "1")
    ask(source, "HSET", "hash", "a", "1")
    catch_up(source)
    if is_held:
        log, record = source.world.log, source.state.remotes["dr"]
        log.append(ChangeRemote("dr", record, replace(record, losses=0)))
        wait_for(source, "held")
    ask(source, *write)
    assert remote(source, "RESUME", "dr") == b"OK"
    catch_up(source)
    for store in (0, 1):
        for read in (("GET", "text"), ("PEXPIRETIME", "text"), ("HGETALL", "hash")):
            assert in_store(standby, store, *read) == in_store(source, store, *read)


def test_sender_recovers_from_an_unexpected_error_in_a_receipt(monkeypatch) -> None:
    source, standby = regions(1, 1)
    ask(source, "SET", "key", "1")
    acknowledge, failures = CopiedStore.acknowledge, []

    def fail_once(*arguments):
        monkeypatch.setattr(CopiedStore, "acknowledge", acknowledge)
        raise ValueError("a bug")

    monkeypatch.setattr(CopiedStore, "acknowledge", fail_once)
    monkeypatch.setattr("hypercache.remote.source.sender._log.failure", lambda *args, **_: failures.append(args))
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    catch_up(source)
    assert (ask(standby, "GET", "key"), len(failures)) == (b"1", 1)


@pytest.mark.parametrize("role", Role)
def test_clusters_with_the_same_role_say_so(role) -> None:
    source, standby = pair()
    changed = standby if role is Role.SOURCE else source
    record = changed.state.remotes["dr"]
    changed.world.log.append(ChangeRemote("dr", record, replace(record, role=role)))
    source.run(5.0)
    for each in (source, standby):
        assert f"both clusters are the {role}" in status(each)["default"]["reason"]


@pytest.mark.slow
def test_restart_of_the_only_copy_at_the_standby_makes_the_slots_sync_again() -> None:
    source, standby = pair(1, 3, "replication.replicas=2")
    standby.kill(1003, durable=True)
    standby.wait(lambda: not standby.state.members[1003].is_alive)
    source.fill()
    catch_up(source)
    standby.kill(1002, durable=True)
    standby.world.hosts[1002].disk.images = {}
    standby.start(1002)
    source.wait(lambda: status(source)["default"]["syncing-slots"])
    # The absent holder has the only copy that a promotion could use.
    standby.wait(lambda: standby.world.hosts[1001].node.sharding.ring.view.stalled_slots("default"))
    assert ask(standby, "HYPERCACHE.STORE", "RECOVER", "default", "ACCEPT-LOSS") == b"OK"
    catch_up(source)
    assert standby.is_filled(1001)


@pytest.mark.slow
def test_replication_outlasts_the_only_standby_node_that_add_has_named() -> None:
    source, standby = regions(1, 3)
    assert remote(source, "ADD", "dr", standby.addresses[0]) == b"OK"
    source.wait(lambda: len(source.state.remotes["dr"].advertised) == 3)
    standby.kill(standby.first)
    ask(source, "SET", "key", "1")
    catch_up(source)
    assert ask(standby, "GET", "key") == b"1"


@pytest.mark.medium
def test_advertised_address_that_leads_to_the_own_cluster_is_not_used() -> None:
    source, standby = pair()
    standby.kill(standby.first)
    record = source.state.remotes["dr"]
    source.world.log.append(ChangeRemote("dr", record, replace(record, advertised=tuple(source.addresses))))
    source.wait(lambda: "it leads to this cluster" in status(source)["default"]["reason"], step=0.1)
    standby.start(standby.first)
    catch_up(source)
