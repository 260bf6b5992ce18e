"""No command changes a read-only store, and reads answer as before."""

import shlex

import pytest

from hypercache.resp import built_in_commands
from hypercache.resp.commands.server.debug import debug_command
from hypercache.resp.execution.engine import Engine
from hypercache.resp.replies import OK, QUEUED, bulk
from hypercache.resp.table import Command
from hypercache.slots import SLOTS
from hypercache.store import built_in_policies
from tests.cycles.sessions import PLACEHOLDERS, requests_of
from tests.cycles.test_commands import TABLES
from tests.plugins.careless_plugin import TABLE, request_for
from tests.read_only.stores import ABORTED, REFUSAL, REFUSED, content, copies, only, set_read_only
from tests.resp.exchange import EngineClient, request
from tests.search.nodes import simulated

BUILT_IN = built_in_commands().extended([debug_command("yes", lambda _: None, lambda _: None)])
SESSIONS = ("keys", "blocking", "scripts", "JSON", "filters", "search", "unsupported search commands", "migrate")


class Node(EngineClient):
    """One node whose database 1 holds a key and can be made read-only. Database 0 stays writable."""

    def __init__(self, table=BUILT_IN):
        super().__init__(table=table)
        self.keyspace.start_journals(lambda store: None)
        assert self.ask("SET own v; SELECT 1; SET k v") == OK * 3
        self.store = self.keyspace.named("db1")

    def ask(self, commands):
        return self.raw(b"".join(request(*shlex.split(each)) for each in commands.split(";")))

    def freeze(self):
        self.server.admission.read_only.update(only("db1"))
        assert self.server.admission.read_only.is_applied
        return self.state()

    def state(self):
        assert not self.failures
        return content(self.store), self.store.stamp


def is_write(entry):
    return "write" in entry.flags and not entry.runs_script


def entry_of(table, args):
    entry = table.resolve(args)
    return entry if isinstance(entry, Command) and entry.accepts(len(args)) else None


def test_every_write_command_has_a_case():
    table = simulated(1).node(1).server.table
    requests = [args for each, _ in TABLES.values() for args in each] + [args for name in SESSIONS for args in requests_of(name)]
    covered = {entry.name for args in requests if (entry := entry_of(table, args))}
    entries = [each for entry in table.commands.values() for each in (entry, *entry.subcommands.values())]
    assert {each.name for each in entries if "write" in each.flags and not each.between_nodes} <= covered


@pytest.mark.parametrize("name", TABLES)
def test_writes_are_refused_and_reads_answer_as_before(name):
    requests, states = TABLES[name]
    known = [(entry, args) for args in requests if (entry := entry_of(BUILT_IN, args))]
    reads = [args for entry, args in known if "readonly" in entry.flags]
    repeatable = [args for args in reads if "nondeterministic_output" not in BUILT_IN.resolve(args).tips.split()]
    writes = [args for entry, args in known if is_write(entry)]
    for preparations in states:
        node = Node()
        for args in preparations:
            node.run(*args)
        expected = [node.run(*args) for args in repeatable]
        before = node.freeze()
        assert [args for args in writes if node.run(*args) != REFUSED] == []
        assert [node.run(*args) for args in repeatable] == expected
        assert [args for args in reads if node.run(*args) == REFUSED] == []
        assert node.state() == before


@pytest.mark.parametrize(
    ("name", "place"),
    [
        pytest.param(name, place, marks=() if place == "alone" else pytest.mark.slow)
        for name in SESSIONS
        for place in ("alone", "node", "proxy", "unaware proxy")
        # A proxy sends the keys itself, and learns of the refusal only when it deletes them.
        if (name, place) != ("migrate", "unaware proxy")
    ],
)
def test_session_changes_nothing(name, place):
    """Each request runs on the read-only store, and then on the writable one to prepare the next."""
    cluster = simulated(1 if place == "alone" else 3)
    entrance = cluster.add_proxy() if "proxy" in place else 1
    client, values = cluster.client(entrance), dict(PLACEHOLDERS)
    numbers = {*cluster.running(), entrance} if place == "proxy" else None
    for words in requests_of(name):
        args = [values.get(word, word) for word in words]
        entry = entry_of(cluster.node(1).server.table, args)
        if entry is not None and not entry.touches_session:
            before = copies(cluster)
            set_read_only(cluster, "default", numbers=numbers)
            reply = client.ask(*args)
            assert copies(cluster) == before, args
            assert entry.runs_script or (str(reply) == REFUSAL) == is_write(entry), (args, reply)
            set_read_only(cluster, numbers=numbers)
        elif name != "scripts":
            continue
        if name != "migrate" or args[0] == b"set":
            reply = client.ask(*args)
            values[b"@" + args[0]] = reply if isinstance(reply, bytes) else b""


@pytest.mark.parametrize(
    "line", ["MOVE own 1", "COPY own new DB 1", "COPY own k DB 1 REPLACE", "SWAPDB 0 1", "SWAPDB 1 0", "FLUSHALL", "FLUSHALL ASYNC"]
)
@pytest.mark.parametrize("way", ["plain", "transaction", "script"])
def test_command_of_a_writable_store_cannot_reach_a_read_only_one(line, way):
    node = Node()
    before = node.freeze()
    arguments = ", ".join(map(repr, line.split()))
    commands = {"plain": line, "transaction": f"MULTI; {line}; EXEC", "script": f'EVAL "return redis.call({arguments})" 0'}
    assert REFUSED[:-2] in node.ask(f"SELECT 0; {commands[way]}")
    assert node.state() == before
    assert node.ask("GET own") == bulk(b"v")


def test_other_stores_stay_writable():
    node = Node()
    node.freeze()
    assert node.ask("SET k w; SWAPDB 0 2; SELECT 2; SET a 1; MOVE own 0; FLUSHDB; SELECT 1; SET k w") == b"".join(
        (REFUSED, OK * 3, b":1\r\n", OK * 2, REFUSED)
    )


def test_store_is_writable_again():
    node = Node()
    node.freeze()
    node.server.admission.read_only.update(None)
    assert node.ask("SET k w; FLUSHALL") == OK * 2
    assert node.store.table.direct


@pytest.mark.parametrize("start", ["MULTI", "SELECT 0; MULTI; SET own w; SELECT 1"])
def test_write_is_refused_when_it_is_queued(start):
    node = Node()
    before = node.freeze()
    node.ask(start)
    assert (
        node.ask("GET k; SET k w; EXEC") == QUEUED + REFUSED + b"-EXECABORT Transaction discarded because of previous errors.\r\n"
    )
    assert node.state() == before
    assert node.ask("SELECT 0; GET own") == OK + bulk(b"v")


@pytest.mark.parametrize("queued", ["MULTI; GET k; SET k w", "SELECT 0; MULTI; SET own w; SELECT 1; SET k w"])
def test_transaction_is_refused_as_a_whole_if_its_store_has_become_read_only(queued):
    node = Node()
    node.ask(queued)
    before = node.freeze()
    assert node.ask("EXEC; SELECT 0; GET own") == f"-{ABORTED}\r\n".encode() + OK + bulk(b"v")
    assert node.state() == before


def test_transaction_reads_a_read_only_store_and_writes_to_another():
    node = Node()
    node.freeze()
    assert node.ask("WATCH k; MULTI; GET k; SELECT 0; SET own w; EXEC").endswith(b"*3\r\n" + bulk(b"v") + OK * 2)


@pytest.mark.parametrize("shebang", ["", "#!lua\n"])
def test_script_reads_but_cannot_write(shebang):
    node = Node()
    scripts = ["return redis.call('GET', 'k')", "return redis.call('SET', 'k', 'v')", "redis.pcall('SET', 'k', 'v') return 7"]
    for script in scripts:
        # The compiled core runs only scripts that it knows.
        node.run("EVAL", shebang + script, 0)
    before = node.freeze()
    read, written, caught = (node.run("EVAL", shebang + script, 0) for script in scripts)
    assert (read, caught) == (bulk(b"v"), b":7\r\n")
    assert written.startswith(REFUSED[:-2])
    assert node.state() == before


def test_script_cannot_write_after_selecting_a_read_only_store():
    node = Node()
    before = node.freeze()
    node.ask("SELECT 0")
    for _ in range(3):
        reply = node.run("EVAL", "redis.call('INCR', 'n') redis.call('SELECT', 1) return redis.call('SET', 'k', 'w')", 0)
        assert reply.startswith(REFUSED[:-2])
    assert node.state() == before


def test_debug_commands_and_importers_do_not_write():
    node = Node()
    node.ask("RPUSH list a")
    node.keyspace.importing = True
    before = node.freeze()
    assert node.ask("DEBUG POPULATE 3; DEBUG RELOAD; CLIENT IMPORT-SOURCE ON; SET k w") == REFUSED + OK * 2 + REFUSED
    assert node.state() == before


@pytest.mark.parametrize(
    "action",
    [
        lambda session, key: session.store.put(key, b"w"),
        lambda session, key: session.store.replace(key, b"w"),
        lambda session, key: session.store.delete(key),
        lambda session, key: session.store.set_deadline(key, 1),
        lambda session, key: session.store.patch(key, 0, b"w", ()),
        lambda session, key: session.store.flush(),
    ],
)
def test_plugin_command_without_the_write_flag_cannot_write(action):
    node = Node(TABLE)
    before = node.freeze()
    assert node.run(*request_for(action, b"k", "read")) == REFUSED
    assert node.state() == before


@pytest.mark.parametrize("count", [1, 300])
def test_expired_fields_are_hidden_until_the_store_is_writable(count):
    node = Node()
    node.run("HSET", "h", "kept", "v", *[word for number in range(count) for word in (number, "v")])
    node.run("HPEXPIRE", "h", 10, "FIELDS", count, *range(count))
    before, _ = node.freeze()
    node.now_ms += 1000
    assert node.ask("HGET h 0; HLEN h; HKEYS h; HTTL h FIELDS 1 0") == b"$-1\r\n:1\r\n*1\r\n$4\r\nkept\r\n*1\r\n:-2\r\n"
    node.keyspace.maintain(bool)
    assert content(node.store) == before
    node.server.admission.read_only.update(None)
    node.keyspace.maintain(bool)
    assert node.store.expired_fields == count


def test_keys_expire():
    node = Node()
    node.ask("SET read v PX 10; SET unread v PX 10")
    node.freeze()
    node.now_ms += 1000
    assert node.ask("GET read") == b"$-1\r\n"
    node.keyspace.maintain(bool)
    assert (len(node.store), node.store.expired, node.store.expired_copies) == (1, 2, 0)


def test_the_keys_that_a_replica_expires_count_as_copies():
    node = Node()
    node.ask("SET first v PX 10; SET second v PX 10")
    node.freeze()
    node.store.owned = bytes(SLOTS)
    node.now_ms += 1000
    node.ask("GET first")
    node.keyspace.maintain(bool)
    assert (node.store.expired, node.store.expired_copies) == (2, 2)


@pytest.mark.parametrize("policy", ["lru", "s3fifo"])
def test_full_node_evicts_only_from_writable_stores(policy):
    node = Node()
    node.keyspace.policy = built_in_policies()[policy]
    for number in range(200):
        node.run("SET", number, "x" * 1000)
    node.keyspace.maxmemory = node.keyspace.used_bytes() + 50_000
    node.ask("SELECT 0")
    for number in range(60):
        node.run("SET", number, "x" * 1000)
    before = node.freeze()
    assert {node.run("SET", number, "x" * 1000) for number in range(300)} == {OK}
    assert node.state() == before
    node.keyspace.maxmemory = 1000
    assert node.ask("SELECT 1; SET k w") == OK + REFUSED
    assert node.run("EVAL", "#!lua\nreturn redis.call('GET', 'k')", 0) == bulk(b"v")
    assert node.state() == before


def test_reads_and_the_writes_of_other_stores_stay_compiled(monkeypatch):
    node = Node()
    node.freeze()
    monkeypatch.setattr(Engine, "run", None)
    assert node.ask("GET k; EXISTS k; HGET h f") == bulk(b"v") + b":1\r\n$-1\r\n"
    node.connect()
    assert node.ask("SET own w; MULTI; SET own x; EXEC") == OK * 2 + QUEUED + b"*1\r\n" + OK
