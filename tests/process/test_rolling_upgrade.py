"""Upgrades of real clusters from older releases. Those run from the git history, without their compiled core."""

import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from threading import Event
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.releases import FEATURE_LEVEL, LOWEST_LEVEL, UPGRADE_PATH, describe_level
from tests.released.nodes import BIN, PATIENCE_SECONDS, Node, ReplyError, stop, until
from tools import released_source

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

    Release = Callable[[str], dict[str, str]]

pytestmark = [pytest.mark.process, pytest.mark.trial]

RELEASE_5, RELEASE_6, PREVIOUS_RELEASE = released_source.COMMITS[4], released_source.COMMITS[5], released_source.COMMITS[-1]
HELD = {"HYPERCACHE_CLUSTER_MAX_FEATURE_LEVEL": str(LOWEST_LEVEL)}
STORES = ("default", "named", "logged")
WRITE_PAUSE_SECONDS = 0.01
DELETION_DELAY_COUNT = 50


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


@pytest.fixture
def release(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Release:
    """Return a function that extracts a release, and returns the environment in which a node runs it."""

    def extract(commit: str) -> dict[str, str]:
        try:
            released_source.extract(commit, tmp_path / "release")
        except subprocess.CalledProcessError:
            pytest.skip(f"release {commit} is not in this checkout")
        # twistd imports from the working directory first.
        monkeypatch.chdir(tmp_path)
        # Without cached bytecode, each start compiles the release again.
        return {"PYTHONPATH": str(tmp_path / "release"), "PYTHONDONTWRITEBYTECODE": ""}

    return extract


def in_sync(node: Node, count: int) -> bool:
    status = node.json("/status")
    caches = (each for each in status["members"] if each["type"] == "cache")
    return status["plan"] is None and len(status["ring"]) == count and all(each["level"] for each in caches)


def test_msetex_is_split_by_nodes_and_proxies_in_a_sharded_store(start: Callable[..., Node]) -> None:
    first = start("first")
    second = start("second", join=[first])
    until(lambda: in_sync(first, 2) and in_sync(second, 2))
    with first.client() as client:
        client("HYPERCACHE.STORE", "SET", 0, "SHARDING", "on")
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


def test_s3fifo_survives_a_failover(start: Callable[..., Node]) -> None:
    settings = ["memory.maxmemory=3mb", "persistence.mode=log"]
    first = start("first", settings=settings)
    second, third = (start(name, join=[first], settings=settings) for name in ("second", "third"))
    until(lambda: in_sync(first, 3))
    hot = [f"hot:{number}" for number in range(60)]
    with third.client() as client:
        client("CONFIG", "SET", "maxmemory-policy", "s3fifo")
        until(lambda: b"maxmemory_policy:s3fifo" in client("INFO", "memory"))
        client.pipeline([("SET", key, bytes(4000)) for key in hot * 2])
        for scan in ("before", "after"):
            assert until(lambda: client("TOUCH", *hot)) > 50
            for number in range(1000):
                until(lambda key=f"{scan}:{number}": client("SET", key, bytes(4000)))
            assert client("EXISTS", *hot) > 50
            assert client("DBSIZE") < 800
            second.kill()


def switch(node: Node, environment: dict[str, str], end: Callable[[Node], None] = stop) -> None:
    """Restart a node on another release."""
    end(node)
    node.environment = environment
    node.start()
    node.wait_ready()


def restart(node: Node, environment: dict[str, str], nodes: list[Node], end: Callable[[Node], None] = stop) -> None:
    """Do one step of a rolling upgrade or rollback."""
    boot = next(each["boot"] for each in node.json("/status")["members"] if each["name"] == node.directory.name)
    switch(node, environment, end)
    for each in nodes:
        until(lambda each=each: any(m["name"] == node.directory.name and m["boot"] > boot for m in each.json("/status")["members"]))
        until(lambda each=each: in_sync(each, len(nodes)))


def old_cluster(
    start: Callable[..., Node], old: dict[str, str], setting: str = "raft.snapshot_after=4096", level: str = "async"
) -> list[Node]:
    """Start three nodes with the `STORES`. If ``named`` has the level ``quorum``, only a full stop can upgrade them."""
    first = start("a", settings=["persistence.mode=log", setting], environment=old)
    nodes = [first, *(start(name, join=[first], settings=first.settings, environment=old) for name in "bc")]
    until(lambda: all(in_sync(each, 3) for each in nodes))
    with first.client() as client:
        client("HYPERCACHE.STORE", "CREATE", "named", "LEVEL", level)
        client("HYPERCACHE.STORE", "CREATE", "logged", "LEVEL", "raft")
    return nodes


def shard_and_flush(nodes: list[Node]) -> None:
    """Give ``named`` several primaries and ``default`` one, and both a floor."""
    with nodes[0].client() as client:
        for store, sharding in (("named", "on"), ("default", "off")):
            until(lambda store=store, sharding=sharding: client("HYPERCACHE.STORE", "SET", store, "SHARDING", sharding))
            until(lambda: all(in_sync(each, len(nodes)) for each in nodes))
            until(lambda store=store: client("SELECT", store) and client("FLUSHDB"))
    assert len(nodes[0].json("/status")["unsharded"]) == 1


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


@contextmanager
def load(node: Node, replicas: int = 0) -> Iterator[dict[str, list[int]]]:
    """Write and delete keys in all stores through a node. Yield the new ones that WAIT has confirmed, by store."""
    acknowledged: dict[str, list[int]] = {store: [] for store in STORES}
    has_ended = Event()

    def write_to(store: str) -> None:
        keys = count()
        while not has_ended.wait(WRITE_PAUSE_SECONDS):
            with suppress(OSError, ReplyError), node.client() as client:
                client("SELECT", store)
                while not has_ended.wait(WRITE_PAUSE_SECONDS):
                    key = next(keys)
                    client("SET", f"brief:{key}", key)
                    client("DEL", f"brief:{key - DELETION_DELAY_COUNT}")
                    client("SET", key, key)
                    if not replicas or client("WAIT", replicas, 1000) >= replicas:
                        acknowledged[store].append(key)

    with ThreadPoolExecutor(len(STORES)) as pool:
        writers = [pool.submit(write_to, store) for store in STORES]
        try:
            yield acknowledged
        finally:
            has_ended.set()
        for each in writers:
            each.result()


def wait_for_writes(acknowledged: dict[str, list[int]]) -> None:
    before = {store: len(keys) for store, keys in acknowledged.items()}
    until(lambda: all(len(keys) >= before[store] + 30 for store, keys in acknowledged.items()))


def assert_kept(node: Node, acknowledged: dict[str, list[int]]) -> None:
    with node.client() as client:
        for store, keys in acknowledged.items():
            until(lambda store=store: client("SELECT", store))
            values = until(lambda keys=keys: client("MGET", *keys))
            assert [key for key, value in zip(keys, values, strict=True) if value != b"%d" % key] == [], store
            deleted = [f"brief:{key}" for key in {each - DELETION_DELAY_COUNT for each in keys}.intersection(keys)]
            assert not any(until(lambda deleted=deleted: client("MGET", "absent", *deleted))), store


def levels(*nodes: Node) -> set[int]:
    return {each.json("/status")["feature_level"] for each in nodes}


def test_a_rolling_upgrade_under_load_loses_no_acknowledged_write(start: Callable[..., Node], release: Release) -> None:
    old = release(PREVIOUS_RELEASE)
    nodes = a, b, c = old_cluster(start, old, "persistence.fsync=everysec")
    shard_and_flush(nodes)
    proxy = start("proxy", role="proxy", join=nodes, environment=old)
    with load(proxy) as acknowledged:
        for node in (c, b, proxy, a):
            wait_for_writes(acknowledged)
            assert levels(*nodes) == {LOWEST_LEVEL}
            restart(node, {}, nodes)
        until(lambda: levels(proxy, *nodes) == {FEATURE_LEVEL})
        wait_for_writes(acknowledged)
    assert_kept(proxy, acknowledged)


def test_kills_and_a_rollback_in_a_mixed_cluster_lose_no_write_that_wait_has_confirmed(
    start: Callable[..., Node], release: Release
) -> None:
    old = release(PREVIOUS_RELEASE)
    nodes = a, b, _ = old_cluster(start, old, "persistence.fsync=everysec")
    shard_and_flush(nodes)
    proxy = start("proxy", role="proxy", join=nodes, environment=old)
    with load(proxy, replicas=1) as acknowledged:
        # Each release stops, and fails with survivors of both releases.
        for node, environment, end in ((a, {}, stop), (b, {}, Node.kill), (a, old, Node.kill), (b, old, stop)):
            wait_for_writes(acknowledged)
            restart(node, environment, nodes, end)
            assert_kept(proxy, {store: list(keys) for store, keys in acknowledged.items()})
        wait_for_writes(acknowledged)
    assert_kept(proxy, acknowledged)
    assert not any(each["lost_at"] for each in a.json("/stats")["losses"].values())
    assert not any("merged by stamp" in (log := each.log.read_text()) or "Traceback" in log for each in nodes)


def test_a_held_upgrade_is_rolled_back_and_a_finished_one_refuses_the_old_release(
    start: Callable[..., Node], release: Release
) -> None:
    old = release(PREVIOUS_RELEASE)
    nodes = a, b, c = old_cluster(start, old)
    write(a, "old")

    # The hold of any member is enough.
    for node in nodes:
        restart(node, {} if node is c else HELD, nodes)
    status = subprocess.run(
        [BIN / "hypercache", "status", "--admin", f"127.0.0.1:{b.admin}"], capture_output=True, text=True
    ).stdout
    assert f"feature level {LOWEST_LEVEL}, held back because\n" in status
    assert f"  a has cluster.max_feature_level = {LOWEST_LEVEL}\n" in status
    snapshots = set(a.directory.glob("raft/snapshot-*"))
    write(b, "held")
    until(lambda: set(a.directory.glob("raft/snapshot-*.hc")) - snapshots)

    # A majority returns to the old release, and reads the new release's snapshot and logs.
    for node in (a, b):
        restart(node, old | HELD, nodes)
    check(a, "old", "held")
    until(lambda: len({each.json("/status")["version"] for each in nodes}) == 1)

    for node in (a, b):
        restart(node, {}, nodes)
    until(lambda: levels(*nodes) == {FEATURE_LEVEL})
    check(a, "old", "held")

    late = start("late", join=[a], environment=old)
    refusal = f"requires {describe_level(FEATURE_LEVEL)}, but the node has {describe_level(LOWEST_LEVEL)}"
    until(lambda: refusal in a.log.read_text() and refusal in late.log.read_text())
    assert len(a.json("/status")["members"]) == 3

    stop(c)
    files = {path: path.read_bytes() for path in c.directory.rglob("*") if path.is_file()}
    c.environment = old
    c.start()
    assert c.process.wait(PATIENCE_SECONDS) != 0
    assert f"requires feature level {FEATURE_LEVEL}" in c.log.read_text()
    assert files == {path: path.read_bytes() for path in c.directory.rglob("*") if path.is_file()}


def test_an_upgrade_is_rolled_back_without_a_hold_until_the_last_node_is_upgraded(
    start: Callable[..., Node], release: Release
) -> None:
    old = release(PREVIOUS_RELEASE)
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


@pytest.mark.parametrize("commit", [RELEASE_6, RELEASE_5])
def test_a_node_that_skips_a_release_is_refused_and_can_return(start: Callable[..., Node], release: Release, commit: str) -> None:
    old = release(commit)
    nodes = a, b, c = old_cluster(start, old)
    write(a, "old")
    switch(c, {})
    proxy = start("proxy", role="proxy", join=[a])
    until(lambda: all(UPGRADE_PATH in each.log.read_text() for each in (a, c, proxy)))
    with c.client() as client:
        assert str(client.ask("GET", "old:1")).startswith("LOADING")
    write(b, "meanwhile")
    assert len(a.json("/status")["members"]) == 3

    restart(c, old, nodes)
    check(c, "old", "meanwhile")


@pytest.mark.parametrize(("level", "raised_to"), [("async", LOWEST_LEVEL), ("quorum", FEATURE_LEVEL)])
def test_differing_copies_of_a_killed_cluster_keep_all_acknowledged_writes(
    start: Callable[..., Node], release: Release, level: str, raised_to: int
) -> None:
    old = release(RELEASE_5)
    nodes = a, b, c = old_cluster(start, old, "persistence.fsync=always", level)
    proxy = start("proxy", role="proxy", join=nodes, environment=old)
    c.kill()
    until(lambda: any(each["state"] == "down" for each in a.json("/status")["members"]))
    with load(proxy) as acknowledged:
        wait_for_writes(acknowledged)
        for node in (a, b, proxy):
            node.kill()

    for node in (a, c):
        node.environment = {}
        node.start()
    until(lambda: "waits for node b (" in a.log.read_text())
    b.environment = {}
    b.start()
    until(lambda: all(each.http("/health/ready") for each in nodes))
    # The proxy is still down, so the level rises only as far as the stores require.
    assert levels(*nodes) == {raised_to}
    assert_kept(c, acknowledged)
    assert not any(each["lost_at"] for each in a.json("/stats")["losses"].values())


def test_a_proxy_shows_the_hold_and_passes_on_the_command_that_ends_it(start: Callable[..., Node]) -> None:
    node = start("node", environment=HELD)
    proxy = start("proxy", role="proxy", join=[node])
    status = until(lambda: proxy.json("/status"))
    assert (status["feature_level"], [each["feature_level"] for each in status["members"]]) == (LOWEST_LEVEL, [FEATURE_LEVEL] * 2)
    (holder,) = status["feature_level_held_by"]
    assert (holder["id"], holder["reason"]) == (
        node.json("/status")["node"]["id"],
        f"has cluster.max_feature_level = {LOWEST_LEVEL}",
    )
    with proxy.client() as client:
        assert until(lambda: client("HYPERCACHE.NODE", "RAISE-FEATURE-LEVEL")) == FEATURE_LEVEL
    until(lambda: proxy.json("/status")["feature_level"] == FEATURE_LEVEL)
