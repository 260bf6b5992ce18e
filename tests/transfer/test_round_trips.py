"""The number of round trips of an import does not grow with the number of commands."""

from collections import Counter

import pytest

from hypercache.transfer.connection import Connection, pack
from tests.transfer.data import connect, contents, hypercache
from tests.transfer.test_follow import break_connection, importing, run, source_server

pytestmark = [pytest.mark.process, pytest.mark.slow]

COUNT = 2000
WRITES = {
    "two databases": ["SELECT 0", "INCR a{i}", "SELECT 3", "RPUSH a {i}"],
    "transactions": ["MULTI", "SELECT 0", "INCR a", "SELECT 3", "INCR b{i}", "EXEC"],
    "moves": ["SELECT 0", "SET a {i}", "MOVE a 3", "SELECT 3", "APPEND a x", "RENAME a b{i}"],
    "copies": ["SELECT 3", "INCR a", "COPY a a DB 0 REPLACE", "SELECT 0", "RENAME a b{i}"],
    "swaps": ["SELECT 0", "INCR a", "SELECT 3", "INCRBY a 7", "SWAPDB 0 3"],
}


def commands(name):
    return [each.format(i=i).split() for i in range(COUNT // 20 if name == "swaps" else COUNT) for each in WRITES[name]]


@pytest.fixture
def round_trips(monkeypatch):
    """Count, by port, how often the importer waits for replies."""
    counts, replies = Counter(), Connection.replies

    def counting(self, count):
        counts[self.address[1]] += bool(count)
        return replies(self, count)

    monkeypatch.setattr(Connection, "replies", counting)
    return counts


@pytest.mark.parametrize(("name", "fails"), [*((each, False) for each in WRITES), ("two databases", True)])
def test_followed_writes_are_pipelined_across_databases(port, tmp_path, monkeypatch, round_trips, name, fails):
    with source_server(tmp_path / "source") as source:
        with importing(source, port) as follow, connect(source) as client:
            pipeline = client.pipeline(transaction=False)
            for each in commands(name):
                pipeline.execute_command(*each)
            pipeline.execute()
            if fails:
                break_connection(monkeypatch, port, b"INCR", is_applied=False)
            round_trips.clear()
            assert follow().startswith("in sync")
            assert round_trips[port] < COUNT / 4
        assert contents(port) == contents(source)


def test_commands_of_an_aof_are_pipelined_across_databases(port, tmp_path, round_trips):
    (tmp_path / "a.aof").write_bytes(b"".join(pack(*each) for each in commands("two databases")))
    hypercache(port, "import", tmp_path / "a.aof")
    assert round_trips[port] < COUNT / 4
    assert [run(port, "DBSIZE"), run(port, "SELECT 3", "LLEN a")] == [COUNT, COUNT]
