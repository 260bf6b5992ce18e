"""``hypercache import --follow`` without PSYNC copies every kind of change, also those without a notification."""

import time

import pytest

from hypercache.errors import TransferError
from hypercache.transfer.notifications import copier
from tests.conftest import wait_until
from tests.transfer.data import LIBRARY, connect, contents, fill
from tests.transfer.notifications.support import TWO_SOURCES, assert_in_sync, importing, managed_server, run
from tests.transfer.notifications.writes import COMMANDS, TTL_MAX_MS, writing

pytestmark = pytest.mark.trial

# Other tests cover these, or they are internal, or HyperCache lacks their type.
NOT_IN_THE_LOAD = (
    "flush",
    "swapdb",
    "function",
    "migrate",
    "restore-asking",
    "pfdebug",
    "ar",
    "v",
    "xcfgset",
    "xidmp",
    "trimslots",
    "cluster",
)


def calls(source, command):
    fields = dict(line.split(":", 1) for line in run(source, "INFO commandstats").decode().splitlines()[1:])
    return int(fields.get(f"cmdstat_{command}", "calls=0").partition(",")[0].removeprefix("calls="))


def test_load_has_every_write_command(binary, tmp_path):
    with managed_server(binary, tmp_path / "source") as source:
        names = {each.decode().partition("|")[0].lower() for each in run(source, "COMMAND LIST FILTERBY ACLCAT write")}
    assert not {each for each in names if not each.startswith(NOT_IN_THE_LOAD)} - {words[0].lower() for words in COMMANDS}


def test_every_write_during_and_after_the_scan_is_copied(source, port, kind):
    fill(source)
    with writing([source]) as stop:
        stop.wait(1000)
        with importing(source, port, kind, progress=lambda *_: stop.wait(50)) as follow:
            notes = follow(*[stop.wait] * 12, stop, lambda: time.sleep(TTL_MAX_MS / 1000))
    # A short round may have only writes that change nothing, which looks as if events were off.
    assert_in_sync(notes, source, port, "no event" if "no event" in notes else "")


def test_single_changes_need_no_comparison(source, port, kind):
    steps = [
        "SET '' empty; SET moved 1; SET copied 2; SET renamed 3; HSET hash a 1 b 2 c 3; SELECT 3; SET counter 1",
        "MOVE moved 5; COPY copied copy DB 7; RENAME renamed name; HPEXPIRE hash 999999 FIELDS 1 a; DEL counter",
        "HPEXPIRE hash 1 FIELDS 1 b; PEXPIRE name 1; EXPIRE list 999; SELECT 5; MOVE moved 0",
    ]
    with importing(source, port, kind) as follow:
        assert_in_sync(follow(*steps), source, port)


@TWO_SOURCES
def test_key_that_is_deleted_between_scan_and_dump_is_not_copied(source, port, kind, monkeypatch):
    read = copier.read_dumps
    monkeypatch.setattr(copier, "read_dumps", lambda *arguments: (run(source, "DEL list"), read(*arguments))[1])
    with importing(source, port, kind) as follow:
        assert run(port, "KEYS *") == [b"counter"]
        assert_in_sync(follow(), source, port)


@TWO_SOURCES
def test_key_that_changes_right_after_its_dump_is_copied_again(source, port, kind, monkeypatch):
    read, left = copier.read_dumps, ["INCR counter"] * 2
    monkeypatch.setattr(copier, "read_dumps", lambda *arguments: (read(*arguments), left and run(source, left.pop()))[0])
    with importing(source, port, kind) as follow:
        assert_in_sync(follow("PING", "PING"), source, port)
    assert run(port, "GET counter") == b"12"


def test_evicted_keys_are_deleted(source, port, kind):
    run(source, "EVAL \"for i = 1, 2000 do redis.call('SET', i, string.rep('x', 2000)) end\" 0")
    with importing(source, port, kind) as follow:
        used = int(run(source, "INFO memory").split(b"used_memory:")[1].split()[0])
        run(source, f"CONFIG SET maxmemory-policy allkeys-random maxmemory {used - 1_000_000}")
        wait_until(lambda: run(source, "DBSIZE") < 1900)
        notes = follow("CONFIG SET maxmemory 0")
    assert_in_sync(notes, source, port, "no event" if kind == "events" else "")
    assert run(port, "DBSIZE") < 1900


def test_keys_that_expire_while_the_writers_are_paused_need_no_comparison(source, port, kind):
    deadline = int(time.time() * 1000) + 1000
    run(source, f"SET short 1 PXAT {deadline}")
    with importing(source, port, kind) as follow:
        run(source, "INCR counter; CLIENT PAUSE 60000 WRITE")
        wait_until(lambda: time.time() * 1000 > deadline + 1)
        notes = follow()
    assert_in_sync(notes, source, port)
    run(source, "CLIENT UNPAUSE")


@pytest.mark.parametrize(
    "change", ["XREADGROUP GROUP g d STREAMS s >", "XACK s g 1-1", "XCLAIM s g d 0 1-1", "XGROUP CREATE s h 0", "XSETID s 9-9"]
)
def test_consumer_groups_are_copied(source, port, kind, change):
    run(source, "XADD s 1-1 a 1; XADD s 1-2 a 2; XGROUP CREATE s g 0; XREADGROUP GROUP g c COUNT 1 STREAMS s >")
    with importing(source, port, kind) as follow:
        assert_in_sync(follow(change), source, port)
    assert contents(port) == contents(source)


@TWO_SOURCES
def test_acknowledgements_reach_the_target_before_the_stop(source, port, kind, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.notifications.budget.IMPORT_LARGE_KEYS_SHARE", 1)
    run(source, "XADD s 1-1 a 1; XGROUP CREATE s g 0; XREADGROUP GROUP g c STREAMS s >")
    pending = []
    with importing(source, port, kind) as follow:
        follow("XACK s g 1-1", "PING", lambda: pending.append(run(port, "XPENDING s g")[0]))
    assert pending == [0]


@TWO_SOURCES
def test_functions_are_replaced_and_deleted(source, port, kind):
    own, renamed = LIBRARY.replace("greetings", "own").replace("hello", "bye"), LIBRARY.replace("greetings", "renamed")
    run(port, f'FUNCTION LOAD "{own}"')
    run(source, f'FUNCTION LOAD "{LIBRARY}"')
    with importing(source, port, kind) as follow:
        assert_in_sync(follow(f'FUNCTION DELETE greetings; FUNCTION LOAD "{renamed}"'), source, port)
    assert sorted(each[1] for each in run(port, "FUNCTION LIST")) == [b"own", b"renamed"]


@pytest.mark.parametrize("command", ["FLUSHALL", "SWAPDB 0 3", "EVAL \"redis.call('FLUSHDB')\" 0"])
def test_flush_or_swap_starts_the_import_again(source, port, kind, command):
    with writing([source]) as stop, importing(source, port, kind) as follow:
        notes = follow(stop.wait, command, stop.wait, stop)
    assert_in_sync(notes, source, port, "started again, because the source ran (FLUSH|SWAPDB)")


def test_import_that_starts_again_still_lists_the_indexes(source, port, kind, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.notifications.importer.report_server", lambda _, report, **__: report.omit("indexes"))
    with importing(source, port, kind) as follow:
        assert "started again" in follow("FLUSHALL", "PING")
    assert list(follow.report.omitted) == ["indexes"]


@pytest.mark.parametrize(
    ("before", "cause"),
    [
        ("ACL SETUSER reader -info +info|server +info|replication +info|keyspace +info|cluster", "hides INFO commandstats"),
        ("PING", "statistics .* were reset"),
    ],
)
def test_swap_is_found_without_statistics(source, port, kind, before, cause):
    run(source, f"SELECT 3; SET counter 3; SET list 3; {before}")
    with importing(source, port, kind) as follow:
        assert_in_sync(follow("SWAPDB 0 3; CONFIG RESETSTAT"), source, port, cause)


@pytest.mark.parametrize("kind", ["events"])
@pytest.mark.parametrize(
    ("setting", "steps", "cause"),
    [
        ("E$", ["INCR counter; RPUSH list b"], "no event"),
        ("EA", ["INCR counter", "CONFIG SET notify-keyspace-events '' ; INCR counter"], "no event"),
        (
            "E$",
            ["INCR counter; GETEX counter EX 999; SET other 1; GETEX other EX 999", "INCR counter; GETEX other PERSIST"],
            "no event",
        ),
    ],
)
def test_changes_are_found_if_some_events_are_off(source, port, kind, setting, steps, cause):
    run(source, f"CONFIG SET notify-keyspace-events {setting}")
    with importing(source, port, kind) as follow:
        assert_in_sync(follow(*steps), source, port, cause)


def test_key_that_appears_without_a_notification_is_found_by_its_number(source, port, kind):
    with importing(source, port, kind) as follow:
        notes = follow("INCR counter; BITFIELD silent OVERFLOW FAIL INCRBY u2 0 100")
    assert_in_sync(notes, source, port, "the numbers of keys differ")


def test_idle_worker_is_no_writer(source, port, kind):
    with importing(source, port, kind) as follow:
        assert_in_sync(follow("BRPOP queue 0.001", "BRPOP queue 0.001"), source, port)


@TWO_SOURCES
def test_import_fails_while_the_source_is_written(source, port, kind, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.notifications.importer.IMPORT_STOP_SECONDS", 0)
    read = copier.read_libraries
    monkeypatch.setattr(copier, "read_libraries", lambda *arguments: (run(source, "INCR counter"), read(*arguments))[1])
    with importing(source, port, kind) as follow, pytest.raises(TransferError, match="still being written"):
        follow()


@pytest.mark.parametrize("binary", ["Redis"], indirect=True)
def test_key_of_a_module_is_left_out_once(source, port, kind):
    with importing(source, port, kind) as follow:
        notes = follow("VADD vectors VALUES 1 1 a", "VADD vectors VALUES 1 2 b", "INCR counter")
    assert "in sync" not in notes
    assert [(each["count"], each["examples"]) for each in follow.report.as_json()["omitted"]] == [(1, ["vectors"])]


@TWO_SOURCES
def test_large_key_that_keeps_changing_is_listed_and_held_back(source, port, kind, monkeypatch):
    monkeypatch.setattr("hypercache.transfer.notifications.budget.IMPORT_LARGE_KEYS_SHARE", 1e-9)
    run(source, "EVAL \"for i = 1, 5000 do redis.call('ZADD', 'large', i, redis.sha1hex(i)) end\" 0")
    with importing(source, port, kind) as follow:
        before = calls(source, "dump")
        notes = follow(*["ZINCRBY large 1 member"] * 10)
        assert calls(source, "dump") - before == 2
    assert "the large key 'large' in database 0 keeps changing" in notes
    assert_in_sync(notes, source, port)


@TWO_SOURCES
def test_merge_deletes_only_the_keys_that_it_has_imported(source, port, kind):
    run(source, "SELECT 3; SET other 1")
    run(port, "SET own 1; SET other mine; SELECT 3; SET counter mine")
    with importing(source, port, kind, merge=True) as follow:
        notes = follow("INCR counter; SELECT 3; DEL other", "DEL list; RPUSH new a")
    assert "in sync" in notes
    assert "compared" not in notes
    with connect(port) as first, connect(port, 3) as other:
        assert sorted(first.keys()) == [b"counter", b"new", b"other", b"own"]
        assert (first.get("counter"), other.keys(), other.get("counter")) == (b"11", [b"counter"], b"mine")


@pytest.mark.parametrize("kind", ["events"])
def test_merge_is_not_in_sync_after_a_deletion_without_an_event(source, port, kind):
    run(source, "CONFIG SET notify-keyspace-events E$")
    with importing(source, port, kind, merge=True) as follow:
        notes = follow("INCR counter; DEL list")
    assert "in sync" not in notes
    assert "deleted keys without a notification" in notes
