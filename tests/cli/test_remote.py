"""``hypercache remote``, against a cluster whose replies the test chooses. test_dev.py runs a drill on real ones."""

import json
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from click.testing import CliRunner
from msgspec.structs import asdict, replace

from hypercache.cli import confirmation, main, remote
from hypercache.resp.remotes import RemoteReport
from hypercache.transfer.connection import ReplyError

SOURCE = RemoteReport("dr", "default", "source", "in-sync", epoch=1, sent_bytes=2048, complete_ms=1_800_000_000_050)
STANDBY = replace(SOURCE, role="standby")
RAFT_STORE = replace(SOURCE, store="ledger", state="not-copied", reason="level raft")


class ScriptedCluster:
    """Answers STATUS with `report_at(seconds)`, and records the other subcommands. Time passes only in `sleep`."""

    name = "cache:6379"

    def __init__(self):
        self.now, self.changes, self.reply = 0.0, [], b"OK"
        self.report_at = lambda _: []

    def reports(self, *reports):
        self.report_at = lambda _: reports

    def sleep(self, seconds):
        self.now += seconds
        assert self.now < 1000, "the wait does not end"

    def attempt(self, _, subcommand, *arguments):
        if subcommand == b"COUNT":
            return [b"source", 108, b"standby", 12_000]
        if subcommand != b"STATUS":
            self.changes.append(b" ".join((subcommand, *arguments)).decode())
            return self.reply
        rows = (
            [part for name, value in asdict(each).items() for part in (name.replace("_", "-"), value)]
            for each in self.report_at(self.now)
        )
        return [[part.encode() if isinstance(part, str) else part for part in row] for row in rows]


@pytest.fixture
def cluster(monkeypatch):
    scripted = ScriptedCluster()
    monkeypatch.setattr(remote, "connect", lambda _: nullcontext(scripted))
    monkeypatch.setattr(remote, "time", SimpleNamespace(monotonic=lambda: scripted.now, sleep=scripted.sleep))
    return scripted


def run(line, given=None):
    return CliRunner().invoke(main, ["remote", *line.split()], input=given, catch_exceptions=False)


def test_add_passes_addresses_and_stores_also_as_lists_with_commas(cluster):
    result = run("add dr a:1,b:2 c:3 --store 0,1 --store carts --json")
    assert json.loads(result.stdout) == {"name": "dr", "result": "added"}
    assert cluster.changes == ["ADD dr a:1 b:2 c:3 STORES 0 1 carts"]


def test_an_empty_list_of_stores_does_not_mean_all_stores(cluster):
    assert (run("add dr a:1 --store ,").exit_code, cluster.changes) == (2, [])


def test_add_of_an_existing_remote_says_that_it_changed_the_addresses(cluster):
    cluster.reports(SOURCE)
    assert run("add dr a:1").stdout.startswith("changed dr: ")


def test_status_shows_durations_sizes_and_dates(cluster):
    cluster.reports(replace(SOURCE, lag_ms=120, lag_keys=1500), RAFT_STORE)
    assert [" ".join(line.split()) for line in run("status").stdout.splitlines()[1:-1]] == [
        "dr default source 1 in-sync 120 ms 1,500 0 2.00K 2027-01-15T08:00:00.050Z",
        "dr ledger source 1 not-copied - - - - -",
    ]
    assert json.loads(run("status --json").stdout)["remotes"][1] == asdict(RAFT_STORE)


@pytest.mark.parametrize(
    ("changes", "code"),
    [
        ({"lag_ms": 4999}, 0),
        ({"lag_ms": 5000}, 4),
        ({"state": "syncing"}, 4),
        *(({"state": each}, 3) for each in ("offline", "full", "held")),
    ],
)
def test_the_worst_store_decides_the_exit_status(cluster, changes, code):
    cluster.reports(SOURCE, replace(SOURCE, store="db1", **changes), RAFT_STORE)
    assert [run(line).exit_code for line in ("status", "status --json")] == [code, code]


def test_without_a_remote_status_succeeds_but_a_wait_fails(cluster):
    assert [run(line).exit_code for line in ("status", "status --wait")] == [0, 1]


@pytest.mark.parametrize(
    ("report_at", "ends_at"),
    [
        (lambda now: replace(SOURCE, state="offline" if now < 20 else "syncing" if now < 30 else "in-sync"), 30),
        (lambda _: replace(SOURCE, lag_ms=900, lag_keys=50), 0.9),
        (lambda now: replace(SOURCE, lag_ms=int(now * 1000) + 1 if now < 3 else 0), 3),
        (lambda now: replace(SOURCE, lag_ms=8000 if now < 40 else 0), 40),
        (lambda now: replace(SOURCE, state="held" if now < 2 else "in-sync"), 2),
        (lambda _: STANDBY, 2),
        (lambda now: replace(SOURCE, complete_ms=int(now >= 4)), 4),
    ],
    ids=["an outage", "constant load", "an earlier write", "a high lag", "just resumed", "an old report", "no complete copy"],
)
def test_a_wait_lasts_until_the_standby_has_the_earlier_writes(cluster, report_at, ends_at):
    cluster.report_at = lambda now: [report_at(now), RAFT_STORE]
    assert run("status --wait").exit_code == 0
    assert ends_at <= cluster.now < ends_at + 0.5


@pytest.mark.parametrize(
    ("changes", "option", "code", "ends_at"),
    [
        ({"state": "held"}, "--wait", 3, 5),
        ({"state": "offline"}, "--timeout 7", 3, 7),
        ({"state": "syncing"}, "--timeout 7", 4, 7),
        ({"lag_ms": 3000}, "--timeout 1", 4, 1),
    ],
)
def test_a_wait_fails_at_its_timeout_or_if_the_remote_stays_held(cluster, changes, option, code, ends_at):
    cluster.reports(replace(SOURCE, **changes))
    assert run(f"status {option}").exit_code == code
    assert ends_at <= cluster.now < ends_at + 0.5


def test_a_change_with_a_wait_prints_one_json_document(cluster):
    cluster.report_at = lambda _: [SOURCE] if cluster.changes else []
    assert json.loads(run("add dr a:1 --wait --json").stdout) == {
        "name": "dr",
        "result": "added",
        "remotes": [asdict(SOURCE)],
        "findings": [],
    }


@pytest.mark.parametrize(
    ("line", "sent"),
    [("promote dr --force", "PROMOTE dr FORCE"), ("resume dr", "RESUME dr"), ("resume dr --force", "RESUME dr FORCE")],
)
def test_a_loss_needs_a_confirmation(cluster, monkeypatch, line, sent):
    cluster.reports(replace(STANDBY, state="held"))
    cluster.reply = [b"complete-ms", 0, b"syncing-slots", 0]
    assert "pass --yes" in run(line, "y\n").stderr
    monkeypatch.setattr(confirmation, "sys", SimpleNamespace(stdin=SimpleNamespace(isatty=lambda: True)))
    assert (run(line, "\n").exit_code, cluster.changes) == (1, [])
    assert (run(line, "y\n").exit_code, run(f"{line} --yes").exit_code, cluster.changes) == (0, 0, [sent, sent])


def test_a_forced_promotion_states_the_loss_before_and_after(cluster):
    cluster.reports(
        replace(STANDBY, state="offline", lag_ms=90_000), replace(STANDBY, store="db1", state="offline", syncing_slots=7)
    )
    warning = run("promote dr --force").stderr
    for fact in (
        "up to 2027-01-15T08:00:00.050Z",
        "transaction: 7",
        "stores default, db1 will be lost",
        "1 min 30 s",
        "stop its clients",
    ):
        assert fact in warning
    cluster.reports(STANDBY)
    assert "without --force loses nothing" in run("promote dr --force").stderr
    cluster.reply = [b"complete-ms", 0, b"syncing-slots", 9]
    assert "no complete copy" in run("promote dr --force --yes").stdout
    result = {"name": "dr", "result": "promoted", "complete_ms": 0, "syncing_slots": 9}
    assert json.loads(run("promote dr --force --yes --json").stdout) == result


@pytest.mark.parametrize(("role", "loser"), [("standby", "this cluster"), ("source", "the other cluster")])
def test_resume_names_the_cluster_that_loses_data(cluster, role, loser):
    cluster.reports(replace(SOURCE, role=role, state="held", reason="the cause"))
    warning = run("resume dr").stderr
    assert "is held: the cause" in warning
    assert f"that only {loser} has will be lost" in warning
    assert f"keys in {loser}, the standby: 12,000" in warning
    assert "the source: 108" in run("resume dr --yes").stderr
    assert run("resume dr --yes").stdout.startswith(f"resumed dr: {loser} is being made equal")


@pytest.mark.parametrize("options", ["", "--force --yes"])
def test_a_promotion_names_the_stores_that_are_not_copied(cluster, options):
    cluster.reports(STANDBY, replace(RAFT_STORE, role="standby"))
    cluster.reply = [b"complete-ms", 1, b"syncing-slots", 0]
    output = run(f"promote dr {options}").stdout
    assert ("not copied: level raft" in output, "no write was lost" in output) == (True, False)
    assert json.loads(run(f"promote dr {options} --json").stdout)["not_copied"] == ["ledger"]
    assert "not copied: level raft" in run("promote dr --force").stderr
    assert "not copied: level raft" in run("status").stdout


def test_a_forced_promotion_of_a_held_standby_names_the_cause(cluster):
    cluster.reports(replace(STANDBY, state="held", reason="the cause; the remedy", complete_ms=0, lag_ms=1))
    assert run("promote dr --force").stderr.startswith("remote dr is held: the cause\nthis cluster has no complete copy\n")
    assert "1 ms" not in run("status").stdout


def test_an_address_that_does_not_answer_gets_advice(cluster):
    cluster.reply = ReplyError("ERR cannot connect to a:1: it did not answer Hello")
    assert "remote.listen" in run("add dr a:1").stderr


def test_resume_is_not_sent_unless_its_loss_is_known(cluster):
    cluster.reports(SOURCE)
    assert ("is not held" in run("resume dr").stderr, cluster.changes) == (True, [])


@pytest.mark.parametrize(
    ("error", "shown"),
    [
        ("ERR no such store: 'RESUME'", ": no such store: 'RESUME'"),
        ("ERR no such remote; HYPERCACHE.REMOTE STATUS lists them", ": no such remote; hypercache remote status lists them"),
        ("ERR unknown; REMOVE it here too", ": unknown; run hypercache remote remove dr here too"),
        ("ERR if it is lost, use FORCE", ": if it is lost, use --force"),
        ("ERR unknown command 'X'", ": unknown command 'X'"),
    ],
)
def test_a_refusal_is_one_line(cluster, error, shown):
    cluster.reply = ReplyError(error)
    for line in ("add dr a:1", "promote dr", "remove dr"):
        result = run(line)
        assert (result.exit_code, result.stdout, result.stderr) == (1, "", f"Error: cache:6379{shown}\n")
