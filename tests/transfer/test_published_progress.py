"""An import publishes its progress as the client name of a separate connection."""

import pytest
from msgspec.structs import replace

from hypercache.cli.transfer_progress import Display
from hypercache.resp.commands.server.client import check_name
from hypercache.resp.state._write_watch import IMPORTER_PREFIX
from hypercache.transfer import progress
from hypercache.transfer.connection import Connection, Server
from hypercache.transfer.progress import ProgressMeter, Sample, publishing
from hypercache.transfer.progress_format import ImportProgress
from hypercache.transfer.target_connections import member_addresses
from tests.conftest import wait_until


@pytest.mark.parametrize("source", ["[::1]:6379", "my dump, a=b+c 100%.rdb", "größe.rdb", "null", "\U0001f600" * 200])
def test_a_name_is_valid_and_keeps_every_field(source):
    sent = ImportProgress(source, f"copying {source}"[:200], keys=5, done=0, total=9, rate=3, lag_keys=0, left_out=1)
    name = sent.client_name()
    check_name(name)
    assert b"=" not in name
    assert not name.startswith(IMPORTER_PREFIX.encode())
    assert ImportProgress.from_client_name(name) == sent
    assert ImportProgress.from_client_name(name + b",later:1") == sent


def test_texts_are_cut_and_have_no_control_characters():
    found = ImportProgress.from_client_name(b"hypercache-progress,source:%1B[2J%0A,phase:" + b"x" * 300)
    assert found == ImportProgress("?[2J?", "x" * 200)
    assert ImportProgress.from_client_name(ImportProgress("\udcff.rdb", "").client_name()).source == "?.rdb"


@pytest.mark.parametrize("rest", [b"keys:-1", b"keys:x", b"keys:" + b"9" * 30, b"unit:miles", b"later:" + b"x" * 9000])
def test_malformed_names_are_ignored(rest):
    assert ImportProgress.from_client_name(b"hypercache-progress,source:a,phase:b," + rest) is None


def test_the_rate_covers_one_phase_and_the_age_shows_a_stall():
    meter = ProgressMeter()
    meter.sample = Sample(10.0, "copying", done=100, total=900)
    assert meter.progress("a", 10.0).rate is None
    meter.sample = Sample(12.0, "copying", keys=7, done=500, total=900)
    expected = ImportProgress("a", "copying", keys=7, done=500, total=900, rate=200)
    assert meter.progress("a", 12.5) == expected
    assert meter.progress("a", 42.0) == replace(expected, age_seconds=30)
    meter.sample = Sample(43.0, "following", done=7000, lag_bytes=5)
    assert meter.progress("a", 43.0) == ImportProgress("a", "following", lag_bytes=5)


@pytest.mark.process
def test_the_target_has_the_progress_until_the_import_ends(node, monkeypatch):
    monkeypatch.setattr(progress, "IMPORT_PROGRESS_SECONDS", 0.01)
    server, display = Server(f"redis://127.0.0.1:{node.resp_port}"), Display(as_json=True)
    with Connection(server) as observer:

        def published():
            names = [each[5:] for each in observer.call("CLIENT", "LIST").split() if each.startswith(b"name=")]
            return [(each.phase, each.done, each.lag_bytes) for each in map(ImportProgress.from_client_name, names) if each]

        with publishing(display.meter, "old:6379", server):
            display.progress("copying", 1, 4)
            wait_until(lambda: published() == [("copying", 1, None)])
            assert observer.call("CLIENT", "KILL", "TYPE", "normal") == 1
            display.lag(300, 0, 0)
            wait_until(lambda: published() == [("following", None, 300)])
        wait_until(lambda: not published())


@pytest.mark.process
@pytest.mark.slow
def test_the_progress_moves_to_another_member_when_its_node_fails(start_node, monkeypatch):
    monkeypatch.setattr(progress, "IMPORT_PROGRESS_SECONDS", 0.01)
    first = start_node()
    second = start_node("--join", first.cluster)
    with Connection(Server(f"redis://{first.resp}")) as one, Connection(Server(f"redis://{second.resp}")) as other:
        wait_until(lambda: other.address in member_addresses(one))
        with publishing(ProgressMeter(), "old:6379", one.server):
            wait_until(lambda: b"source:old:6379" in one.call("CLIENT", "LIST"))
            first.kill()
            wait_until(lambda: b"source:old:6379" in other.call("CLIENT", "LIST"))
