"""Real clusters that contain an older release."""

from __future__ import annotations

import os
import re
import struct
import subprocess
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.releases import FEATURE_LEVEL, describe_level
from tests.released.nodes import BIN, PATIENCE_SECONDS, Node, ReplyError, stop, until
from tools import released_source

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

pytestmark = [pytest.mark.process, pytest.mark.trial]

ROOT = Path(__file__).parents[2]
FIRST_RELEASE, SECOND_RELEASE, THIRD_RELEASE, FOURTH_RELEASE, FIFTH_RELEASE, SIXTH_RELEASE = released_source.COMMITS[:6]
SEVENTH_RELEASE = released_source.COMMITS[6]
HELD = "cluster.max_feature_level=3"
"""Lets older releases join a cluster that this one has founded."""

BLOCKING_COMMAND = """
from hypercache.resp.replies import bulk, nil
from hypercache.resp.table import command

try:
    from hypercache.resp.blocking import until_changed

    blocking = {"blocks": until_changed(timeout=2)}
except ImportError:
    blocking = {}


@command("plug.get", arity=3, flags="readonly", keys=(1, 1, 1), group="plug", summary="Waits for a string.", **blocking)
def get(session, arguments):
    value = session.store.get(arguments[1])
    return nil(session.resp) if value is None else bulk(value)
"""


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Node]]:
    nodes: list[Node] = []

    def start(name: str, **options: Any) -> Node:
        node = Node(tmp_path / name, arguments=["--set", f"node.name={name}"], **options)
        node.start()
        nodes.append(node)
        node.wait_ready()
        return node

    yield start
    for node in nodes:
        node.kill()


def extract(release: str, directory: Path) -> None:
    try:
        released_source.extract(release, directory)
    except subprocess.CalledProcessError:
        pytest.skip(f"release {release} is not in this checkout")


def in_sync(node: Node, count: int) -> bool:
    status = node.json("/status")
    return status["plan"] is None and len(status["ring"]) == count and all(each["level"] for each in status["members"])


def test_new_types_are_refused_until_the_last_node_is_upgraded(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(FIRST_RELEASE, tmp_path / "release")
    # twistd imports from the working directory first.
    monkeypatch.chdir(tmp_path)
    old = start("old", environment={"PYTHONPATH": str(tmp_path / "release")})
    new = start("new", join=[old])
    until(lambda: in_sync(new, 2))
    with new.client() as client:
        client("HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum")
        for store in ("default", "safe"):
            until(lambda store=store: client("SELECT", store))
            for number in range(20):
                # A key whose primary is the old node is refused there, as an unknown command.
                assert isinstance(client.ask("HSET", f"h{number}", "f", "v"), ReplyError)
                until(lambda number=number: client("SET", f"s{number}", "v"))
    assert "data types other than strings are not supported by cluster member old" in new.log.read_text()

    stop(old)
    old.environment = {}
    old.start()
    old.wait_ready()
    until(lambda: in_sync(new, 2))
    with new.client() as client:
        assert [until(lambda number=number: client("HSET", f"h{number}", "f", "v")) for number in range(20)] == [1] * 20


def test_an_unsharded_store_is_sharded_while_an_older_node_is_a_member(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(SECOND_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    keys = [f"key:{number}" for number in range(20)]
    new = start("new", settings=[HELD])
    until(lambda: in_sync(new, 1))
    with new.client() as client:
        assert client("MSETNX", *(word for key in keys for word in (key, key))) == 1
    until(lambda: new.json("/status")["unsharded"])
    old = start("old", join=[new], environment={"PYTHONPATH": str(tmp_path / "release")})
    until(lambda: in_sync(new, 2) and in_sync(old, 2))
    assert new.json("/status")["unsharded"] == []
    assert new.json("/status")["ring_version"] == old.json("/status")["ring_version"]
    with old.client() as client:
        assert client("EXISTS", *keys) == len(keys)

    stop(old)
    old.environment = {}
    old.start()
    old.wait_ready()
    until(lambda: in_sync(new, 2) and old.json("/status")["unsharded"])
    with old.client() as client:
        assert client("MSETNX", *keys) == 0


def test_an_older_node_cannot_join_while_tags_exist_and_then_disables_them(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(SECOND_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    new = start("new", settings=[HELD])
    with new.client() as client:
        client("SET", "k", "v", "TAGS", 1, "t")
        old = start("old", join=[new], environment={"PYTHONPATH": str(tmp_path / "release")})
        until(lambda: "its release cannot store tagged keys" in new.log.read_text())
        assert len(new.json("/status")["members"]) == 1
        assert client("HYPERCACHE.TAG", "INVALIDATE", "t") == 1
        until(lambda: in_sync(new, 2))
        assert "tags are not supported by cluster member old" in str(client.ask("HYPERCACHE.TAG", "INVALIDATE", "t"))
        assert all(isinstance(client.ask("SET", number, "v", "TAGS", 1, "t"), ReplyError) for number in range(20))
    assert old.process.poll() is None


def test_streams_stay_identical_and_newer_commands_wait_for_the_upgrade(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(SECOND_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    new = start("new", settings=[HELD])
    old = start("old", join=[new], environment={"PYTHONPATH": str(tmp_path / "release")})
    until(lambda: in_sync(new, 2) and in_sync(old, 2))
    # In a raft store, each member applies this script's write only if its own stream has the same digest.
    script = "return redis.call('xadd', KEYS[1], '9', 'f', 'v')"
    keys = [f"s{number}" for number in range(6)]
    with new.client() as client, old.client() as old_client:
        client("HYPERCACHE.STORE", "CREATE", "logged", "LEVEL", "raft")
        for store in ("default", "logged"):
            for each in (client, old_client):
                until(lambda each=each, store=store: each("SELECT", store))
            for key in keys:
                client("XGROUP", "CREATE", key, "g", "0", "MKSTREAM")
                client("XGROUP", "CREATECONSUMER", key, "g", "idle")
                client("XREADGROUP", "GROUP", "g", "polling", "STREAMS", key, ">")
                client("EVAL", script, 1, key)
                assert isinstance(client.ask("XDELEX", key, "IDS", 1, 9), ReplyError)
                assert isinstance(client.ask("SET", f"{key}!", "v", "IFNE", "v"), ReplyError)
            assert [old_client("XLEN", key) for key in keys] == [1] * len(keys)
        assert "not supported by cluster member old" in str(client.ask("DELEX", "k"))
        client("SELECT", "default")
        assert client("WAIT", 1, 10_000) == 1

    stop(old)
    old.environment = {}
    old.start()
    old.wait_ready()
    until(lambda: in_sync(new, 2))
    with old.client() as client:
        for store in ("default", "logged"):
            until(lambda store=store: client("SELECT", store))
            for key in keys:
                assert b"inactive" in until(lambda key=key: client("XINFO", "CONSUMERS", key, "g"))[0]
                assert until(lambda key=key: client("XDELEX", key, "IDS", 1, 9)) == [1]


def test_an_older_node_keeps_the_same_entries_after_approximate_trims(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(SIXTH_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    old = start("old", environment={"PYTHONPATH": str(tmp_path / "release")})
    new = start("new", join=[old])
    until(lambda: in_sync(new, 2) and in_sync(old, 2))
    with new.client() as client, old.client() as old_client:
        client("HYPERCACHE.STORE", "CREATE", "logged", "LEVEL", "raft")
        for store in ("default", "logged"):
            for each in (client, old_client):
                until(lambda each=each, store=store: each("SELECT", store))
                each("READONLY")
            for number in range(600):
                client("XADD", f"s{number % 4}", "MAXLEN", "~", 9, "*", "field" * 20, "v")
            client("WAIT", 1, 10_000)
            for key in ("s0", "s1", "s2", "s3"):
                assert client("XRANGE", key, "-", "+") == old_client("XRANGE", key, "-", "+")


@pytest.mark.parametrize("release", [THIRD_RELEASE, FOURTH_RELEASE, FIFTH_RELEASE])
def test_an_older_replica_applies_the_deltas_and_streams_of_the_compiled_sender(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str
) -> None:
    extract(release, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    new = start("new", settings=[HELD])
    old = start("old", join=[new], environment={"PYTHONPATH": str(tmp_path / "release")})
    until(lambda: in_sync(new, 2) and in_sync(old, 2))
    keys = [f"key{number}" for number in range(8)]
    with new.client() as client:
        for number in range(6):
            for key in keys:
                client("RPUSH", key, *(range(3000) if number == 0 else [f"last{number}"]))
                assert client("WAIT", 1, 10_000) == 1
                client("XADD", f"{key}:stream", number + 1, "f", "v")
                assert client("WAIT", 1, 10_000) == 1
    stop(new)
    with old.client() as client:
        for key in keys:
            assert until(lambda key=key: client("LRANGE", key, 2999, -1)) == [b"2999", *(b"last%d" % n for n in range(1, 6))]
            assert client("XLEN", f"{key}:stream") == 6


@pytest.mark.parametrize("release", [SECOND_RELEASE, FOURTH_RELEASE])
def test_a_blocked_plugin_command_is_retried_while_an_older_node_is_the_primary(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str
) -> None:
    extract(release, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    plugins = tmp_path / "site" / "hypercache" / "plugins"
    plugins.mkdir(parents=True)
    (plugins / "blocking_get.py").write_text(BLOCKING_COMMAND)
    old = start("old", environment={"PYTHONPATH": os.pathsep.join((str(tmp_path / "release"), str(tmp_path / "site")))})
    new = start("new", join=[old], environment={"PYTHONPATH": str(tmp_path / "site")})
    until(lambda: in_sync(new, 2) and in_sync(old, 2))
    with ExitStack() as stack:
        # The older node is the primary of some or all of these keys.
        clients = {f"key{number}": stack.enter_context(new.client()) for number in range(16)}
        writer = stack.enter_context(new.client())
        for key, client in clients.items():
            client.send("PLUG.GET", key, 30)
        until(lambda: b"blocked_clients:16\r\n" in writer("INFO", "clients"))
        for key in clients:
            writer("SET", key, key)
        assert [client.read() for client in clients.values()] == [key.encode() for key in clients]


def test_msetex_is_split_by_nodes_and_proxies_without_unsharding_the_store(start: Callable[..., Node]) -> None:
    first = start("first")
    second = start("second", join=[first])
    until(lambda: in_sync(first, 2) and in_sync(second, 2))
    keys = [f"key:{number}" for number in range(20)]
    for number, node in enumerate((second, start("proxy", role="proxy", join=[first]))):
        with node.client() as client:
            assert client("MSETEX", len(keys), *(word for key in keys for word in (key, number)), "EX", 100) == 1
            assert client("MGET", *keys) == [b"%d" % number] * len(keys)
            assert all(0 < client("TTL", key) <= 100 for key in keys)
            assert [client("SET", key, "new", "IFDEQ", client("DIGEST", key), "GET") for key in keys] == [b"%d" % number] * len(
                keys
            )
            assert [client("DELEX", key, "IFEQ", "new") for key in keys] == [1] * len(keys)
    assert first.json("/status")["unsharded"] == []


def test_s3fifo_is_not_handed_to_an_older_node_and_survives_a_failover(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(SECOND_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    settings = ["memory.maxmemory=3mb", "persistence.mode=log"]
    first = start("first", settings=[*settings, HELD])
    second = start("second", join=[first], settings=settings)
    old = start("old", join=[first], settings=settings, environment={"PYTHONPATH": str(tmp_path / "release")})
    until(lambda: in_sync(first, 3))
    create = ("HYPERCACHE.STORE", "CREATE", "pages", "EVICTION", "s3fifo")
    with first.client() as client, old.client() as old_client:
        assert "s3fifo are not supported by cluster member old" in str(client.ask(*create))
        client("CONFIG", "SET", "maxmemory-policy", "s3fifo")
        assert old_client("CONFIG", "GET", "maxmemory-policy")[1] == b"noeviction"
    stop(old)
    old.environment = {}
    old.start()
    old.wait_ready()
    until(lambda: in_sync(first, 3))

    hot = [f"hot:{number}" for number in range(60)]
    with old.client() as client:
        until(lambda: client(*create))
        until(lambda: b"maxmemory_policy:s3fifo" in client("INFO", "memory"))
        client.pipeline([("SET", key, bytes(4000)) for key in hot * 2])
        for scan in ("before", "after"):
            assert until(lambda: client("TOUCH", *hot)) > 50
            for number in range(1000):
                until(lambda key=f"{scan}:{number}": client("SET", key, bytes(4000)))
            assert client("EXISTS", *hot) > 50
            assert client("DBSIZE") < 800
            second.kill()


def test_an_older_proxy_cannot_join_while_a_user_has_database_rules(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(SECOND_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    new = start("new", settings=[HELD])
    with new.client() as client:
        client("ACL", "SETUSER", "app", "on", "nopass", "~*", "+@all", "db=1")
        old = start("old", role="proxy", join=[new], environment={"PYTHONPATH": str(tmp_path / "release")})
        until(lambda: "cannot enforce the ACL rule db=" in new.log.read_text() or len(new.json("/status")["members"]) == 2)
        assert len(new.json("/status")["members"]) == 1
        client("ACL", "SETUSER", "app", "alldbs")
    with old.client() as client:
        assert until(lambda: client("AUTH", "app", "x")) == b"OK"


def test_searches_work_through_either_release_and_newer_features_wait_for_the_upgrade(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(FOURTH_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    old = start("old", environment={"PYTHONPATH": str(tmp_path / "release")})
    new = start("new", join=[old])
    until(lambda: in_sync(new, 2) and in_sync(old, 2))
    keys = [b"%02d" % number for number in range(20)]
    vector = "v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
    searches = {
        ("cat", "NOCONTENT", "LIMIT", 2, 3): [20, *keys[2:5]],
        ('"cat dog" @g:{1}', "SORTBY", "n", "DESC", "RETURN", 1, "n", "LIMIT", 0, 1): [10, b"19", [b"n", b"19"]],
        ("-@g:{1}=>[KNN 2 @v $v]", "PARAMS", 2, "v", struct.pack("<f", 7), "NOCONTENT", "DIALECT", 2): [2, b"06", b"08"],
    }
    newer = [
        "FT.SEARCH idx cat WITHSCORES",
        "FT.SEARCH idx cats LANGUAGE english",
        "FT.SEARCH idx cat FILTER n 1 2",
        "FT.SEARCH idx cat INFIELDS 1 t",
        "FT.SEARCH idx %cut%",
        "FT.SEARCH idx ~cat",
        "FT.AGGREGATE idx *",
        "FT.CREATE places SCHEMA at GEO",
        "FT.CREATE german LANGUAGE german SCHEMA t TEXT",
    ]
    with new.client() as client, old.client() as old_client:
        client("FT.CREATE", "idx", *f"SCHEMA t TEXT g TAG n NUMERIC {vector}".split())
        for number, key in enumerate(keys):
            client("HSET", key, "t", "cat dog", "g", number % 2, "n", number, "v", struct.pack("<f", number))
        for each in (client, old_client):
            assert {search: until(partial(each, "FT.SEARCH", "idx", *search)) for search in searches} == searches
            info = each("FT.INFO", "idx")
            assert info[info.index(b"num_docs") + 1] == 20
            for command in newer:
                assert re.search("is not supported|every node is upgraded|finish their upgrade", str(each.ask(*command.split()))), (
                    command
                )
        assert client("FT._LIST") == [b"idx"]

    restart(old, {}, [old, new])
    with old.client() as client:
        assert all(until(partial(client, *command.split())) for command in newer)
        assert {search: client("FT.SEARCH", "idx", *search) for search in searches} == searches


# The feature level

STORES = ("default", "safe", "logged")


def restart(node: Node, environment: dict[str, str], nodes: list[Node]) -> None:
    """Do one step of a rolling upgrade or rollback."""
    boot = next(each["boot"] for each in node.json("/status")["members"] if each["name"] == node.directory.name)
    stop(node)
    node.environment = environment
    node.start()
    node.wait_ready()
    for each in nodes:
        until(lambda each=each: any(m["name"] == node.directory.name and m["boot"] > boot for m in each.json("/status")["members"]))
        until(lambda each=each: in_sync(each, len(nodes)))


def old_cluster(start: Callable[..., Node], old: dict[str, str]) -> list[Node]:
    first = start("a", settings=["persistence.mode=log", "raft.snapshot_after=4096"], environment=old)
    nodes = [first, *(start(name, join=[first], settings=first.settings, environment=old) for name in "bc")]
    until(lambda: all(in_sync(each, 3) for each in nodes))
    with first.client() as client:
        client("HYPERCACHE.STORE", "CREATE", "safe", "LEVEL", "quorum")
        client("HYPERCACHE.STORE", "CREATE", "logged", "LEVEL", "raft")
    return nodes


def write(node: Node, phase: str) -> None:
    with node.client() as client:
        for store in STORES:
            until(lambda store=store: client("SELECT", store))
            for number in range(10):
                until(lambda key=f"{phase}:{number}": client("HSET", key, "phase", phase, "padding", bytes(500)) in (0, 2))


def check(node: Node, *phases: str) -> None:
    with node.client() as client:
        for store in STORES:
            until(lambda store=store: client("SELECT", store))
            for phase in phases:
                for number in range(10):
                    assert until(lambda key=f"{phase}:{number}": [client("HGET", key, "phase")]) == [phase.encode()]


@pytest.mark.parametrize(
    ("release", "level"),
    [(SEVENTH_RELEASE, 7), (SIXTH_RELEASE, 6), (FIFTH_RELEASE, 5), (FOURTH_RELEASE, 4), (THIRD_RELEASE, 3), (SECOND_RELEASE, 2)],
)
def test_a_held_upgrade_is_rolled_back_and_a_finished_one_refuses_the_old_release(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str, level: int
) -> None:
    extract(release, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    held = {"HYPERCACHE_CLUSTER_MAX_FEATURE_LEVEL": str(level)}
    # Without cached bytecode, each start compiles the release again.
    old = {"PYTHONPATH": str(tmp_path / "release"), "PYTHONDONTWRITEBYTECODE": ""}
    nodes = a, b, c = old_cluster(start, old)
    write(a, "old")

    # From level 3 on, the hold of any member is enough.
    for node in nodes:
        restart(node, {} if node is c and level >= 3 else held, nodes)
    status = subprocess.run(
        [BIN / "hypercache", "status", "--admin", f"127.0.0.1:{b.admin}"], capture_output=True, text=True
    ).stdout
    assert f"feature level {level}, held back because\n" in status
    assert f"  a has cluster.max_feature_level = {level}\n" in status
    snapshots = set(a.directory.glob("raft/snapshot-*"))
    write(b, "held")
    until(lambda: set(a.directory.glob("raft/snapshot-*.hc")) - snapshots)
    with b.client() as client:
        assert isinstance(client.ask("SET", "tagged", "v", "TAGS", 1, "t"), ReplyError) is (level < 3)

    # A majority returns to the old release, which ignores or already meets the hold, and reads the new release's snapshot and logs.
    for node in (a, b):
        restart(node, old | held, nodes)
    check(a, "old", "held")
    until(lambda: len({each.json("/status")["version"] for each in nodes}) == 1)

    # From level 2 the command ends the hold. From level 3 no member has one any more, so the leader raises the level.
    for node in (a, b):
        restart(node, held if level < 3 else {}, nodes)
    with b.client() as client:
        if level < 3:
            assert client("HYPERCACHE.NODE", "RAISE-FEATURE-LEVEL") == FEATURE_LEVEL
            assert client("SET", "tagged", "v", "TAGS", 1, "t") == b"OK"
    until(lambda: all(each.json("/status")["feature_level"] == FEATURE_LEVEL for each in nodes))
    check(a, "old", "held")

    late = start("late", join=[a], environment=old)
    refusal = f"requires {describe_level(FEATURE_LEVEL)}, but the node has {describe_level(level)}"
    until(lambda: refusal in a.log.read_text() and refusal in late.log.read_text())
    assert len(a.json("/status")["members"]) == 3

    stop(c)
    files = {path: path.read_bytes() for path in c.directory.rglob("*") if path.is_file()}
    c.environment = old
    c.start()
    assert c.process.wait(PATIENCE_SECONDS) != 0
    assert ("needs release 0.4.0 or later" if level < 4 else f"requires feature level {FEATURE_LEVEL}") in c.log.read_text()
    assert files == {path: path.read_bytes() for path in c.directory.rglob("*") if path.is_file()}


@pytest.mark.parametrize("release", [SEVENTH_RELEASE, SIXTH_RELEASE, FIFTH_RELEASE, FOURTH_RELEASE])
def test_an_upgrade_is_rolled_back_without_a_hold_until_the_last_node_is_upgraded(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str
) -> None:
    extract(release, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    old = {"PYTHONPATH": str(tmp_path / "release"), "PYTHONDONTWRITEBYTECODE": ""}
    nodes = a, b, c = old_cluster(start, old)
    write(a, "old")
    restart(a, {}, nodes)
    write(a, "mixed")
    check(b, "old", "mixed")
    restart(b, {}, nodes)
    write(b, "new")
    for node in (a, b):
        restart(node, old, nodes)
    for node in (a, c):
        check(node, "old", "mixed", "new")


@pytest.mark.parametrize("release", released_source.COMMITS)
def test_an_older_node_keeps_its_link_when_master_names_are_shared(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch, release: str
) -> None:
    extract(release, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    old = start("old", environment={"PYTHONPATH": str(tmp_path / "release")})
    new = start("new", join=[old])
    until(lambda: in_sync(new, 2))
    logged = [len(each.log.read_text()) for each in (old, new)]
    with new.client() as client:
        for number in range(200):
            assert client("SENTINEL", "get-master-addr-by-name", f"name{number}")
        # Forwarded commands follow the names on the link.
        assert [client("INCR", f"key:{number}") for number in range(20)] == [1] * 20
    for node, size in zip((old, new), logged, strict=True):
        assert re.findall(r".*#(?:warn|error|critical)].*", node.log.read_text()[size:]) == []


def test_client_commands_leave_out_an_older_node(
    start: Callable[..., Node], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    extract(SIXTH_RELEASE, tmp_path / "release")
    monkeypatch.chdir(tmp_path)
    old = start("old", environment={"PYTHONPATH": str(tmp_path / "release")})
    one, two = (start(name, join=[old]) for name in ("one", "two"))
    until(lambda: in_sync(two, 3))
    with old.client() as bystander, one.client() as caller, two.client() as other:
        ids = [each("CLIENT", "ID") for each in (bystander, other)]
        assert [b"id=%d " % each in caller("CLIENT", "LIST") for each in ids] == [False, True]
        assert bystander("CLIENT", "KILL", "ID", ids[1]) == 0
        assert [caller("CLIENT", "KILL", "ID", each) for each in ids] == [0, 1]
        assert bystander("CLIENT", "ID") == ids[0]


def test_a_proxy_shows_the_hold_and_passes_on_the_command_that_ends_it(start: Callable[..., Node]) -> None:
    node = start("node", settings=[HELD])
    proxy = start("proxy", role="proxy", join=[node])
    status = until(lambda: proxy.json("/status"))
    assert (status["feature_level"], [each["feature_level"] for each in status["members"]]) == (3, [FEATURE_LEVEL] * 2)
    (holder,) = status["feature_level_held_by"]
    assert (holder["id"], holder["reason"]) == (node.json("/status")["node"]["id"], "has cluster.max_feature_level = 3")
    with proxy.client() as client:
        assert until(lambda: client("HYPERCACHE.NODE", "RAISE-FEATURE-LEVEL")) == FEATURE_LEVEL
    until(lambda: proxy.json("/status")["feature_level"] == FEATURE_LEVEL)
