"""The leader's time limits for an import without an importer."""

from types import SimpleNamespace

import msgspec
import pytest
from twisted.internet.defer import fail, succeed

from hypercache.errors import CommandError
from hypercache.resp.commands.cluster.continuity import Continuity
from hypercache.resp.state._write_watch import WATCHDOG_NAME
from hypercache.transfer._limits import IMPORT_ABANDONED_SECONDS, IMPORT_FLUSHED_SECONDS, IMPORT_KILLED_SECONDS
from hypercache.transfer.checkpoint import CHECKPOINT_STORE, Checkpoint, ClusterReport, Position
from hypercache.transfer.watchdog import ImportWatchdog

REPORT = Continuity("run", True, 0, 1, True, 0, 0, 0, {}, 0, [])


class Cluster:
    """A leader with the checkpoint of an import, whose importer has just gone."""

    def __init__(self, *, resumable):
        positions = {"": Position("id", 1, 0)} if resumable else {}
        self.checkpoint = Checkpoint(["source"], False, ClusterReport((REPORT,)), positions)
        self.name, self.keys = b"first", 1
        self.on_name = lambda name: None
        self.keyspace = SimpleNamespace(logged={CHECKPOINT_STORE}, importing=True)
        self.report, self.now, self.has_importer, self.is_leader, self.is_down = REPORT, 0.0, False, True, False
        self.watchdog = ImportWatchdog(
            self.keyspace,
            is_leader=lambda: self.is_leader,
            has_importer=lambda: succeed(self.has_importer),
            connect=lambda: SimpleNamespace(request=self.request, close=lambda: None),
            seconds=lambda: self.now,
        )
        self.watchdog.tick()

    def request(self, name, *arguments):
        if self.is_down:
            return fail(CommandError("CLUSTERDOWN no leader"))
        if name == "CLIENT":
            self.on_name(arguments[1])
        self.keyspace.importing &= (name, *arguments) != ("HYPERCACHE.CONFIG", "RESET", "import-mode")
        if name == "HYPERCACHE.STORE":
            self.keyspace.logged.clear()
        if name == "DBSIZE":
            return succeed(self.keys)
        if name == "HGETALL":
            return succeed({self.name: msgspec.json.encode(self.checkpoint)})
        return succeed([msgspec.json.encode(self.report)])

    def after(self, seconds):
        """Return whether the mode is on, and whether the checkpoint exists."""
        self.now += seconds
        self.watchdog.tick()
        return self.keyspace.importing, bool(self.keyspace.logged)


@pytest.mark.parametrize("resumable", [True, False])
def test_mode_stays_on_longer_for_an_import_that_can_be_resumed(resumable):
    cluster = Cluster(resumable=resumable)
    assert cluster.after(IMPORT_KILLED_SECONDS - 1) == (True, True)
    assert cluster.after(1) == (resumable, True)
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (False, False)


@pytest.mark.parametrize(("name", "value"), [("has_importer", True), ("is_leader", False)])
def test_importer_or_change_of_leader_restarts_the_time(name, value):
    cluster = Cluster(resumable=False)
    setattr(cluster, name, value)
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (True, True)
    setattr(cluster, name, not value)
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (True, True)
    assert cluster.after(IMPORT_KILLED_SECONDS) == (False, True)


def test_flush_after_a_restart_gives_the_import_up():
    cluster = Cluster(resumable=True)
    cluster.checkpoint.cluster = ClusterReport((msgspec.structs.replace(REPORT, run_id="earlier"),))
    assert cluster.after(1) == cluster.after(IMPORT_FLUSHED_SECONDS) == (True, True)
    cluster.report = msgspec.structs.replace(REPORT, local_flushes=1)
    assert cluster.after(1) == (False, False)


def test_mode_that_someone_turns_on_later_stays_on():
    cluster = Cluster(resumable=False)
    assert cluster.after(IMPORT_KILLED_SECONDS) == cluster.after(1) == (False, True)
    cluster.keyspace.importing = True
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (True, False)


def test_failed_check_is_repeated():
    cluster = Cluster(resumable=True)
    cluster.is_down = True
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (True, True)
    cluster.is_down = False
    assert cluster.after(1) == (False, False)


def test_import_that_no_check_has_seen_gets_its_own_time():
    cluster = Cluster(resumable=False)
    assert cluster.after(IMPORT_KILLED_SECONDS) == (False, True)
    cluster.name, cluster.keyspace.importing = b"second", True
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (True, True)
    assert cluster.after(IMPORT_KILLED_SECONDS) == (False, True)


def test_store_with_other_keys_is_not_dropped():
    cluster = Cluster(resumable=True)
    cluster.keys = 2
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (True, True)


@pytest.mark.parametrize(("name", "value"), [("has_importer", True), ("name", b"second")], ids=["connected", "gone"])
def test_import_that_begins_before_the_watchdog_has_its_name_is_left_alone(name, value):
    cluster = Cluster(resumable=True)
    cluster.on_name = lambda taken: taken == WATCHDOG_NAME and setattr(cluster, name, value)
    assert cluster.after(IMPORT_ABANDONED_SECONDS) == (True, True)
