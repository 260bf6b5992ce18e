"""No slip of an operator erases the only copy, and the reports of a remote tell the truth."""

import pytest
from twisted.internet.defer import fail
from twisted.internet.error import ConnectionRefusedError as RefusedError

from hypercache.admin.health import blocked_reasons
from hypercache.cluster_state.state import Role
from hypercache.errors import RemoteError
from hypercache.remote.messages import Inventory
from hypercache.remote.pairing import require_complete_source
from tests.harness.regions import regions
from tests.remote.pairs import ask, catch_up, fields, in_store, pair, remote, status, wait_for
from tests.remote.test_faults import restart

DAY_SECONDS = 86_400.0


def fill(cluster, count=10, *options):
    for number in range(count):
        assert ask(cluster, "SET", f"key:{number}", "1", *options) == b"OK"


def lose_data(cluster):
    cluster.kill(cluster.first)
    cluster.start(cluster.first)
    cluster.wait_ready(cluster.first)


def promoted_by_force(*, is_complete=True):
    """Return the former source with 10 keys and the new one, which cannot reach each other."""
    if is_complete:
        old, new = pair()
        ask(old, "SET", "flushed", "1")
        ask(old, "FLUSHALL")
        fill(old)
        catch_up(old)
        old.run(2.0)
    else:
        old, new = regions(1, 1)
        fill(old)
        assert remote(old, "ADD", "dr", *new.addresses) == b"OK"
    old.link.is_down = True
    remote(new, "PROMOTE", "dr", "FORCE")
    return old, new


def meet_again(old):
    old.link.heal()
    old.wait(lambda: old.state.remotes["dr"].is_diverged)
    old.run(8.0)


@pytest.mark.medium
@pytest.mark.parametrize("slip", ["lost", "flushed", "deleted", "incomplete"])
def test_resume_keeps_a_former_source_that_may_have_the_only_copy(slip):
    old, new = promoted_by_force(is_complete=slip != "incomplete")
    if slip == "lost":
        lose_data(new)
    if slip == "flushed":
        ask(new, "FLUSHALL")
    if slip == "deleted":
        ask(new, "DEL", *(f"key:{number}" for number in range(10)))
    else:
        ask(new, "MSET", *(word for number in range(20) for word in (f"later:{number}", "1")))
    meet_again(old)
    count = 20 * (slip != "deleted")
    for each in (old, new):
        assert f"it has 10 keys, and the source {count}" in str(remote(each, "RESUME", "dr"))
        assert fields(remote(each, "COUNT", "dr")) == {"source": count, "standby": 10}
    if slip in ("lost", "incomplete"):
        assert status(old)["default"]["reason"].endswith("back up the other cluster; to delete them, run RESUME with FORCE")
    old.run(2.0)
    assert ask(old, "DBSIZE") == 10
    # The advice of the refusal
    remote(old, "PROMOTE", "dr", "FORCE")
    new.wait(lambda: new.state.remotes["dr"].is_diverged)
    assert remote(old, "RESUME", "dr") == b"OK"
    catch_up(old)
    assert ask(new, "DBSIZE") == 10


@pytest.mark.parametrize("is_certain", [False, True])
def test_refused_resume_advises_a_retry_only_if_a_node_does_not_respond(is_certain):
    source = Inventory(Role.SOURCE, 0, "", is_certain=is_certain, was_flushed=False)
    standby = Inventory(Role.STANDBY, 10, "replaced by force", is_certain=True, was_flushed=False)
    with pytest.raises(RemoteError, match="may have the only copy") as refusal:
        require_complete_source({Role.SOURCE: source, Role.STANDBY: standby})
    assert ("try again" in str(refusal.value)) != is_certain


@pytest.mark.medium
def test_resume_with_force_erases_a_former_source():
    old, new = promoted_by_force()
    lose_data(new)
    meet_again(old)
    assert remote(old, "RESUME", "dr", "force") == b"OK"
    catch_up(new)
    assert ask(old, "DBSIZE") == 0


@pytest.mark.medium
def test_resume_of_the_guide_needs_no_force():
    old, new = promoted_by_force()
    fill(old, 200)
    meet_again(old)
    assert remote(old, "RESUME", "dr") == b"OK"
    catch_up(new)
    assert ask(old, "DBSIZE") == 10


@pytest.mark.medium
def test_standby_knows_that_it_is_complete_as_soon_as_the_source_says_so():
    old, new = regions(1, 3)
    assert remote(old, "ADD", "dr", *new.addresses) == b"OK"
    old.wait(lambda: status(old)["default"]["state"] == "in-sync", step=0.01)
    old.kill(old.first)
    assert fields(remote(new, "PROMOTE", "dr", "FORCE"))["complete-ms"]


def test_add_in_the_wrong_direction_does_not_advise_to_empty_the_other_cluster():
    empty, full = regions(1, 1)
    fill(full)
    assert "check that ADD runs at the cluster that has the data" in str(remote(empty, "ADD", "dr", *full.addresses))


@pytest.mark.medium
@pytest.mark.parametrize("event", ["none", "outage", "restart", "boot"])
def test_keys_that_have_expired_by_a_wrong_clock_stay_at_the_standby(event):
    source, standby = pair()
    fill(source, 10, "EX", 3600)
    catch_up(source)
    source.link.is_down = event == "outage"
    if event == "boot":
        restart(source, lambda: source.world.step_clocks(DAY_SECONDS))
    else:
        source.world.step_clocks(DAY_SECONDS)
    source.wait(lambda: ask(source, "DBSIZE") == 0)
    source.run(1.0)
    if event in ("restart", "boot"):
        restart(source, lambda: source.world.step_clocks(-DAY_SECONDS))
    else:
        source.world.step_clocks(-DAY_SECONDS)
    source.link.heal()
    for each in (source, standby):
        each.wait(lambda each=each: "expired early" in status(each)["default"]["reason"], step=0.5)
    assert "expired early" in str(remote(standby, "PROMOTE", "dr"))
    assert ask(standby, "DBSIZE") == 10
    assert remote(standby, "RESUME", "dr") == b"OK"
    catch_up(source)
    assert ask(standby, "DBSIZE") == ask(source, "DBSIZE")


@pytest.mark.medium
def test_keys_stay_at_the_standby_if_their_primary_follows_the_wrong_clocks_of_the_others(monkeypatch):
    monkeypatch.setattr("hypercache.remote._limits.REMOTE_REPAIR_SECONDS", 1.0)
    # Replicas would expire the keys first, and so hold the remote.
    source, standby = pair(3, 1, "replication.replicas=1")
    assert ask(source, "HYPERCACHE.STORE", "SET", "default", "SHARDING", "off") == b"OK"
    source.run(5.0)
    fill(source, 10, "EX", 3600)
    catch_up(source)
    for number in set(source.running()) - {source.primary()}:
        source.world.machines[number].ahead += DAY_SECONDS
    source.wait(lambda: ask(source, "DBSIZE") == 0)
    source.run(5.0)
    assert ask(standby, "DBSIZE") == 10


@pytest.mark.parametrize("wrong", ["source", "standby"])
def test_hold_ends_with_the_clock_fault_if_the_source_has_expired_nothing(wrong):
    source, standby = pair()
    fill(source, 10, *(("EX", 3600) if wrong == "standby" else ()))
    catch_up(source)
    for seconds, state in ((DAY_SECONDS, "held"), (-DAY_SECONDS, "in-sync")):
        (source if wrong == "source" else standby).world.step_clocks(seconds)
        wait_for(source, state)
    assert ask(standby, "DBSIZE") == 10


@pytest.mark.medium
def test_stores_that_are_not_copied_are_named_on_both_sides_and_after_a_promotion():
    source, standby = regions(1, 1)
    for command in (("CREATE", "jobs", "LEVEL", "raft"), ("MAP", "0", "jobs"), ("CREATE", "carts"), ("CREATE", "pages")):
        assert ask(source, "HYPERCACHE.STORE", *command) == b"OK"
    in_store(source, "1", "SET", "key", "1")
    assert remote(source, "ADD", "dr", *standby.addresses, "STORES", "carts") == b"OK"
    catch_up(source)
    source.run(2.0)

    def check(cluster):
        reasons = {store: row["reason"] for store, row in status(cluster).items() if row["state"] == "not-copied"}
        assert reasons.keys() == {"db1", "jobs", "pages"}
        assert "level raft" in reasons["jobs"]
        assert "database 0" in reasons["jobs"]

    check(source)
    check(standby)
    assert remote(standby, "PROMOTE", "dr") == b"OK"
    source.run(5.0)
    check(source)
    source.kill(source.first)
    restart(standby)
    check(standby)


@pytest.mark.medium
def test_lag_survives_a_restart_of_the_source_during_an_outage():
    source, _ = pair()
    source.run(2.0)
    source.link.is_down = True
    fill(source)
    source.run(20.0)
    restart(source)
    for _ in range(5):
        assert 20_000 <= status(source)["default"]["lag-ms"] < 35_000
        source.run(1.0)


@pytest.mark.medium
def test_source_reports_no_complete_time_while_a_standby_that_has_lost_its_data_is_refilled():
    source, standby = pair(1, 1, "remote.rate=100kb")
    for number in range(20):
        ask(source, "SET", f"key:{number}", bytes(50_000))
    catch_up(source)
    lose_data(standby)
    source.wait(lambda: status(source)["default"]["syncing-slots"], step=0.1)
    assert [status(each)["default"]["complete-ms"] for each in (source, standby)] == [0, 0]
    source.wait(lambda: status(source)["default"]["complete-ms"], step=0.5)


@pytest.mark.medium
def test_standby_forgets_the_exact_time_when_the_only_holder_of_a_slot_restarts():
    source, standby = pair(1, 3, "replication.replicas=1")
    source.run(2.0)
    source.kill(source.first)
    before = status(standby)["default"]["complete-ms"]
    standby.kill(standby.first + 2, durable=True)
    standby.start(standby.first + 2)
    standby.wait_ready(standby.first + 2)
    assert status(standby)["default"]["complete-ms"] < before - 1000


@pytest.mark.medium
def test_both_sides_warn_while_the_standby_cannot_connect_to_the_source(monkeypatch):
    source, standby = regions(1, 1)
    connect = source.link.connect

    def firewall(caller, called, factory):
        return fail(RefusedError()) if called.number == source.first else connect(caller, called, factory)

    monkeypatch.setattr(source.link, "connect", firewall)
    assert remote(source, "ADD", "dr", *standby.addresses) == b"OK"
    for each in (source, standby):
        each.wait(lambda each=each: list(blocked_reasons(list(status(each).values()))), step=0.5)
        assert status(each)["default"]["state"] == "in-sync"
    monkeypatch.undo()
    source.wait(lambda: not any(status(each)["default"]["blocked"] for each in (source, standby)), step=0.5)


def test_user_of_some_databases_cannot_change_remotes_or_imports():
    source, _ = pair()
    assert ask(source, "ACL", "SETUSER", "tenant", "on", "nopass", "~*", "+@all", "db=1") == b"OK"
    client = source.client(source.first)
    assert client.ask("AUTH", "tenant", "any") == b"OK"
    for command in ("ADD other 127.0.0.1:1", "PROMOTE dr FORCE", "RESUME dr", "REMOVE dr", "COUNT dr"):
        assert str(client.ask("HYPERCACHE.REMOTE", *command.split())).startswith("NOPERM")
    assert str(client.ask("HYPERCACHE.IMPORT", "FORGET")).startswith("NOPERM")
    assert isinstance(client.ask("HYPERCACHE.REMOTE", "STATUS"), list)
