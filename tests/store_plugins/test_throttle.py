"""Clients that write faster than an observer works are slowed down, and no others."""

from itertools import repeat
from typing import Any

import pytest

from hypercache.limits import FORWARD_TIMEOUT_SECONDS, FORWARDS_MAX_COUNT
from hypercache.net.peers import protocol
from hypercache.plugin_loader import Plugins
from hypercache.roles import assembly
from hypercache.routing import forwarding, send_queues
from hypercache.store.changed_keys import new_changed_keys
from hypercache.store_plugins._limits import CHANGED_KEYS_LAG_SECONDS, CHANGED_KEYS_STALL_SECONDS
from hypercache.store_plugins.host import StorePlugins
from hypercache.testing.sim.clock import WorkClock
from tests.harness.simulated import SimulatedCluster
from tests.store_plugins.mirror import PluginNode

pytestmark = pytest.mark.few_slots

KEY_SECONDS = 0.005
LAG_MAX_SECONDS = 2 * CHANGED_KEYS_LAG_SECONDS


class ObserverClock(WorkClock):
    def work(self, seconds: float) -> None:
        self._now = self.seconds() + seconds


class Slow:
    """An observer that takes `KEY_SECONDS` for a key, and as long again for each 1,000 bytes of a string."""

    def __init__(self, store: Any, **options: Any) -> None:
        self.store, self.clock = store, store._feed.timer.__self__
        self.seen: set[bytes] = set()
        self.fault = ""
        self.slowness = 1
        self.subscription = store.subscribe([b"doc:"], self, **options)

    def keys_changed(self, keys: list[bytes]) -> Any:
        assert self.fault != "raises"
        for key in repeat(keys[0]) if self.fault == "endless" else keys:
            self.clock.work(self.cost(key))
            self.seen.add(key)
            yield

    def reset(self) -> None:
        self.seen.clear()

    def cost(self, key: bytes) -> float:
        return self.slowness * KEY_SECONDS * (1 + len(self.store.read_string(key) or b"") // 1000)

    @property
    def lag(self) -> float:
        table = self.store._feed.store.table
        keys = (key for slot, is_used in enumerate(table.slots(False)) if is_used for key in table.keys(slot))
        return sum(self.cost(key) for key in keys if key.startswith(b"doc:") and key not in self.seen)


class Factory:
    name = "slow"

    def attach(self, store: Any) -> Slow:
        return Slow(store)


@pytest.fixture(autouse=True)
def _observers_take_time(monkeypatch: pytest.MonkeyPatch) -> None:
    def build(*arguments: Any, clock: Any, timer: Any, **named: Any) -> StorePlugins:
        clock = ObserverClock(clock, 0.0)
        return StorePlugins(*arguments, clock=clock, timer=clock.seconds, **named)

    monkeypatch.setattr(assembly, "StorePlugins", build)


def start(size: int = 1, store: str = "default") -> SimulatedCluster:
    """Return a cluster whose observers have been timed."""
    cluster = SimulatedCluster(size, plugins=Plugins(store_plugins={"slow": Factory()}))
    if store != "default":
        assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", store, "LEVEL", store) == b"OK"
        cluster.run(1.0)
    assert cluster.client(1, None if store == "default" else store).ask("SET", "doc:first", "x") == b"OK"
    cluster.run(0.2)
    return cluster


def observer(cluster: SimulatedCluster, number: int = 1, store: str = "default") -> Slow:
    return cluster.node(number).server.local.store_plugins.state_of(store, "slow")


def sets(count: int, first: int = 0, value: str = "x", prefix: str = "doc:") -> list[list[Any]]:
    return [["SET", f"{prefix}{number}", value] for number in range(first, first + count)]


def worst_lag(cluster: SimulatedCluster, observers: list[Slow], *loads: tuple[Any, list[list[Any]]], chunk: int = 1000) -> float:
    """Have each client send its commands in chunks. Return the largest lag until all have succeeded."""
    sent, worst = [0] * len(loads), 0.0

    def is_done() -> bool:
        nonlocal worst
        worst = max(worst, *(each.lag for each in observers))
        for index, (client, commands) in enumerate(loads):
            if len(client.replies) == sent[index] < len(commands):
                client.send_all(*commands[sent[index] : sent[index] + chunk])
                sent[index] = min(sent[index] + chunk, len(commands))
        return all(len(client.replies) == len(commands) for client, commands in loads)

    cluster.wait(is_done, 60.0, step=0.02)
    assert not [reply for client, _ in loads for reply in client.replies if isinstance(reply, Exception)]
    return worst


def held_up(cluster: SimulatedCluster, count: int = 300) -> list[Any]:
    """Start a load that has to wait, and return its replies."""
    replies = cluster.client(1).send_all(*sets(count))
    cluster.run(0.0)
    assert len(replies) < count
    return replies


def test_recorder_reports_each_new_key_with_its_size() -> None:
    node, added = PluginNode(), []
    table = node.session.store.table
    table.changed_keys = recorder = new_changed_keys([b"doc:"])
    recorder.on_added = lambda key, size: added.append((key, size // 10_000))
    for command in (["SET", "doc:a", "x" * 20_000], ["SET", "doc:a", 1], ["SET", "b", 1], ["HSET", "doc:h", "f", "x" * 50_000]):
        node.run(*command)
    recorder.take()
    node.run("DEL", "doc:a", "doc:h")
    assert added == [(b"doc:a", 2), (b"doc:h", 5), (b"doc:a", 0), (b"doc:h", 5)]


WRITES = {
    "commands": lambda key: [["SET", key, "x"]],
    "several keys": lambda key: [["MSET", "other", 1, key, "x"]],
    "transactions": lambda key: [["MULTI"], ["SET", key, "x"], ["EXEC"]],
    "transactions that select": lambda key: [["SELECT", 1], ["MULTI"], ["SELECT", 0], ["SET", key, "x"], ["EXEC"]],
    "scripts": lambda key: [["EVAL", "redis.call('SET', KEYS[1], 'x')", 1, key]],
    "scripts without keys": lambda key: [["EVAL", "redis.call('SET', ARGV[1], 'x')", 0, key]],
    "scripts with other keys": lambda key: [["EVAL", "redis.call('SET', ARGV[1], 'x')", 1, "other", key]],
}


@pytest.mark.parametrize("kind", WRITES)
def test_every_kind_of_write_is_slowed_down(kind: str) -> None:
    cluster = start()
    commands = [command for number in range(200) for command in WRITES[kind](f"doc:{number}")]
    assert worst_lag(cluster, [observer(cluster)], (cluster.client(1), commands)) < LAG_MAX_SECONDS


@pytest.mark.parametrize(("clients", "count", "size"), [(100, 3, 1), (1, 30, 10_000), (30, 1, 10_000)])
def test_limit_is_a_time_for_any_number_of_clients_and_size_of_values(clients: int, count: int, size: int) -> None:
    cluster = start()
    loads = [(cluster.client(1), sets(count, number * count, "x" * size)) for number in range(clients)]
    assert worst_lag(cluster, [observer(cluster)], *loads) < LAG_MAX_SECONDS


def test_slowest_of_several_observers_sets_the_pace() -> None:
    cluster = start()
    first = observer(cluster)
    second = Slow(first.store)
    second.slowness = 3
    assert cluster.ask_and_run(1, "SET", "doc:first", "y") == b"OK"
    assert worst_lag(cluster, [first, second], (cluster.client(1), sets(150))) < LAG_MAX_SECONDS


@pytest.mark.parametrize("way", ["node", "proxy", "transactions", "quorum", "raft"])
def test_primaries_and_replicas_keep_up_in_a_cluster(way: str) -> None:
    store = way if way in ("quorum", "raft") else "default"
    cluster = start(3, store)
    client = cluster.client(cluster.add_proxy() if way == "proxy" else 2, None if store == "default" else store)
    commands = [each for command in sets(400) for each in ([["MULTI"], command, ["EXEC"]] if way == "transactions" else [command])]
    observers = [observer(cluster, number, store) for number in (1, 2, 3)]
    assert worst_lag(cluster, observers, (client, commands), chunk=60) < 2 * LAG_MAX_SECONDS


def test_forwarded_writes_outlast_their_timeout_and_run_once_in_order() -> None:
    cluster = start(2)
    cluster.set_sharding("off")
    primary = cluster.primary()
    observer(cluster, primary).slowness = 10
    client, began = cluster.client(cluster.add_proxy()), cluster.world.clock.seconds()
    commands = [each for command in sets(200) for each in (command, ["INCR", "count"], ["GET", command[1]])]
    worst_lag(cluster, [observer(cluster, primary)], (client, commands))
    assert cluster.world.clock.seconds() - began > FORWARD_TIMEOUT_SECONDS
    assert client.replies == [each for number in range(200) for each in (b"OK", number + 1, b"x")]


def forwarded_load(cluster: SimulatedCluster, entry: int, count: int = 8) -> list[Any]:
    """Have ``count`` clients each write 5 keys, and count after each. Return the clients."""
    clients = [cluster.client(entry) for _ in range(count)]
    for number, client in enumerate(clients):
        client.send_all(*(each for command in sets(5, 5 * number) for each in (command, ["INCR", f"count:{number}"])))
    return clients


def finish_load(cluster: SimulatedCluster, clients: list[Any]) -> None:
    cluster.wait(lambda: all(len(client.replies) == 10 for client in clients), 30.0, step=0.1)
    assert [client.replies for client in clients] == [[b"OK", 1, b"OK", 2, b"OK", 3, b"OK", 4, b"OK", 5]] * len(clients)


def slow_primary(size: int, slowness: int) -> tuple[SimulatedCluster, int]:
    """Return an unsharded cluster, and its primary. Only that has an observer."""
    cluster = start(size)
    cluster.set_sharding("off")
    primary = cluster.primary()
    for number in set(cluster.running()) - {primary}:
        observer(cluster, number).subscription.cancel()
    observer(cluster, primary).slowness = slowness
    for _ in range(3):
        assert cluster.ask_and_run(primary, "SET", "doc:first", "y") == b"OK"
        cluster.run(slowness * KEY_SECONDS + 0.1)
    return cluster, primary


@pytest.mark.parametrize("way", ["node", "proxy", "raft"])
def test_load_beyond_the_limit_of_forwarded_commands_is_not_refused(way: str, monkeypatch: pytest.MonkeyPatch) -> None:
    build = forwarding.Forwarding.__init__

    def nearly_full(self: forwarding.Forwarding, *arguments: Any, **named: Any) -> None:
        build(self, *arguments, **named)
        self.waiting = FORWARDS_MAX_COUNT - 25

    monkeypatch.setattr(forwarding.Forwarding, "__init__", nearly_full)
    cluster, primary = slow_primary(2, 10) if way != "raft" else (start(1, way), 1)
    entry = 3 - primary if way == "node" else cluster.add_proxy()
    clients = [cluster.client(entry, way if way == "raft" else None) for _ in range(8)]
    for number, client in enumerate(clients):
        client.send_all(*sets(10, 10 * number), ["GET", f"doc:{10 * number + 9}"])
    cluster.wait(lambda: all(len(client.replies) == 11 for client in clients), step=0.1)
    assert [client.replies for client in clients] == [[b"OK"] * 10 + [b"x"]] * 8


def test_returned_writes_are_repeated_a_few_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(send_queues, "FORWARD_REPEATS_MAX_COUNT", 2)
    cluster, primary = slow_primary(2, 40)
    clients = forwarded_load(cluster, cluster.add_proxy())
    cluster.run(3.0)
    assert cluster.node(primary).server.admission.throttled_count == 2
    finish_load(cluster, clients)


def test_writes_that_have_waited_beyond_the_timeout_follow_their_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(send_queues, "FORWARD_REPEATS_MAX_COUNT", 2)
    cluster, _ = slow_primary(3, 20)
    clients = forwarded_load(cluster, cluster.add_proxy(), 50)
    cluster.run(2.5 * FORWARD_TIMEOUT_SECONDS)
    assert not all(client.replies for client in clients)
    cluster.set_sharding("on")
    finish_load(cluster, clients)


def test_writes_that_wait_at_their_sender_survive_a_failover(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(send_queues, "FORWARD_REPEATS_MAX_COUNT", 1)
    cluster, primary = slow_primary(3, 40)
    clients = forwarded_load(cluster, cluster.add_proxy(), 50)
    cluster.run(2.5 * FORWARD_TIMEOUT_SECONDS)
    cluster.pause(primary)
    cluster.run(2 * FORWARD_TIMEOUT_SECONDS)
    # The outcome of the one message in flight is unknown.
    assert [client.replies[::2] for client in clients].count([b"OK"] * 5) == len(clients) - 1


def test_writes_that_wait_at_their_sender_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(send_queues, "FORWARD_REPEATS_MAX_COUNT", 1)
    monkeypatch.setattr(send_queues, "FORWARD_QUEUED_MAX_BYTES", 1)
    cluster, _ = slow_primary(2, 40)
    clients = forwarded_load(cluster, cluster.add_proxy())
    cluster.run(3.0)
    assert any(str(reply).startswith("BUSY") for client in clients for reply in client.replies)


@pytest.mark.parametrize("way", ["primary", "node", "proxy"])
def test_wait_follows_the_held_writes(way: str) -> None:
    cluster, primary = slow_primary(2, 40)
    entry = cluster.add_proxy() if way == "proxy" else primary if way == "primary" else 3 - primary
    replies = cluster.client(entry).send_all(*sets(30), ["WAIT", 1, 0], ["GET", "doc:29"])
    cluster.wait(lambda: len(replies) == 32, step=0.1)
    assert replies == [b"OK"] * 30 + [1, b"x"]


def test_waiting_writer_is_not_idle() -> None:
    cluster, primary = slow_primary(2, 40)
    cluster.node(3 - primary).clients.limits.idle_timeout = 1.0
    client = cluster.client(3 - primary)
    # The transaction is a second batch, which a closing connection would discard.
    replies = client.send_all(*sets(20), ["MULTI"], ["SET", "other", 1], ["EXEC"])
    cluster.wait(lambda: len(replies) == 23, step=0.1)
    assert replies[-1] == [b"OK"]


def test_held_messages_do_not_stop_the_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(protocol, "PENDING_ANSWERS_MAX_COUNT", 4)
    cluster = start()
    proxy = cluster.add_proxy()
    writers, reader = [cluster.client(proxy) for _ in range(10)], cluster.client(proxy)
    for number, client in enumerate(writers):
        client.send_all(*sets(100, 100 * number))
        cluster.run(0.01)
    began = cluster.world.clock.seconds()
    assert reader.ask("GET", "doc:first") == b"x"
    assert cluster.world.clock.seconds() - began < 0.05
    assert cluster.node(1).server.admission.throttled_count > 4


def test_reads_and_other_writes_do_not_wait() -> None:
    cluster = start()
    other_store, client = cluster.client(1, 1), cluster.client(1)
    held_up(cluster)
    client.send_all(["GET", "doc:first"], ["SET", "other", 1], ["EVAL", "return 1", 1, "other"], ["EVAL_RO", "return 2", 0])
    other_store.send("SET", "doc:0", 1)
    cluster.run(0.0)
    assert (client.replies, other_store.replies) == ([b"x", b"OK", 1, 2], [b"OK"])


def test_single_write_gets_its_turn_long_before_a_load_ends() -> None:
    cluster = start()
    replies = held_up(cluster, 2000)
    assert cluster.ask_and_run(1, "SET", "doc:single", 1) == b"OK"
    assert len(replies) < 400


def test_writers_go_on_while_a_large_backlog_shrinks() -> None:
    cluster = start()
    assert cluster.ask(1, "MSET", *(word for command in sets(2000, prefix="doc:large") for word in command[1:])) == b"OK"
    replies = held_up(cluster)
    cluster.run(2.0)
    assert 20 < len(replies) < 60


def test_few_large_values_count_as_indexing_before_a_handover() -> None:
    cluster = start()
    plugins = cluster.node(1).server.local.store_plugins
    assert not plugins.is_indexing()
    assert cluster.ask(1, "MSET", *(word for command in sets(10, value="x" * 100_000) for word in command[1:])) == b"OK"
    assert plugins.is_indexing()


def test_first_scan_does_not_hold_writers() -> None:
    cluster = start()
    observer(cluster).subscription.cancel()
    assert cluster.ask(1, "MSET", *(word for command in sets(2000) for word in command[1:])) == b"OK"
    scanning = Slow(observer(cluster).store)
    replies = cluster.client(1).send_all(*sets(20, 5000))
    cluster.run(0.0)
    assert (replies, scanning.subscription.progress < 1) == ([b"OK"] * 20, True)


@pytest.mark.parametrize(("fault", "seconds"), [("raises", 0.5), ("cancelled", 0.1), ("endless", CHANGED_KEYS_STALL_SECONDS + 3)])
def test_broken_observer_releases_the_writers(fault: str, seconds: float) -> None:
    cluster = start()
    observer(cluster).fault = fault
    replies = held_up(cluster, 1000)
    if fault == "cancelled":
        observer(cluster).subscription.cancel()
    cluster.run(seconds)
    assert (len(replies), cluster.node(1).server.admission.throttle) == (1000, None)


def test_subscription_can_leave_writers_alone() -> None:
    cluster = start()
    observer(cluster).subscription.cancel()
    Slow(observer(cluster).store, slows_writers=False)
    replies = cluster.client(1).send_all(*sets(1000))
    cluster.run(0.0)
    assert len(replies) == 1000


def test_monitor_shows_a_held_write_once() -> None:
    cluster = start()
    monitor = cluster.client(1)
    assert monitor.ask("MONITOR") == b"OK"
    replies = held_up(cluster, 100)
    cluster.run(1.0)
    assert len(replies) == len(monitor.replies) == 100


def test_info_shows_the_waits_and_the_backlog() -> None:
    def info() -> tuple[float, ...]:
        fields = dict(
            line.split(":", 1) for line in cluster.ask(1, "INFO", "clients", "stats").decode().splitlines() if ":" in line
        )
        return tuple(float(fields[name]) for name in ("throttled_clients", "plugin_backlog_seconds", "total_throttled_writes"))

    cluster = start()
    assert info() == (0, 0, 0)
    held_up(cluster)
    assert info() == pytest.approx((1, CHANGED_KEYS_LAG_SECONDS, 1), abs=0.1)
    cluster.run(3.0)
    assert info() > (0, 0, 1)
    assert (info()[:2], cluster.node(1).server.admission.throttle) == ((0, 0), None)
