"""Staged failures of a source, its standby or their link, and changes of definitions. Each begins and ends while clients write."""

from itertools import count
from typing import TYPE_CHECKING, Final

from hypercache.limits import MIB, REMOTE_ATOMIC_BYTES, TOMBSTONE_SETTLE_SECONDS
from hypercache.slots import slot_of
from hypercache.testing.cluster.standby.accounts import Accounts
from hypercache.testing.cluster.standby.contents import count_copies, running_nodes
from hypercache.testing.cluster.standby.pair import NAME, REMOTE, has_no_lag, is_error, row_of
from hypercache.testing.cluster.standby.stage import expect

if TYPE_CHECKING:
    from hypercache.testing.cluster.host import Host
    from hypercache.testing.cluster.standby.stage import Stage
    from hypercache.testing.cluster.world import World

_KEYS: Final = tuple(f"kept:{number}" for number in range(100))
_TAGGED_KEYS: Final = tuple(f"{{{key}}}" for key in _KEYS[:20])
_VALUE: Final = b"v" * 4000
_SKEW_SECONDS: Final = 70.0
_LATE_SECONDS: Final = 7.0
_COLLECTION_SECONDS: Final = 2 * TOMBSTONE_SETTLE_SECONDS + 4 * _SKEW_SECONDS
"""A cluster whose clocks have stepped back keeps its tombstones for that much longer."""

_LIBRARY: Final = (
    "#!lua name=lib\nredis.register_function{function_name='get', callback=function() return %d end, flags={'no-writes'}}"
)


def outage(stage: Stage) -> None:
    """The link fails. Both clusters report it, and the source's clients do not wait."""
    stage.cut_link()
    for world in stage.worlds:
        row = stage.await_state(world, "offline")
        stage.run(1.5)
        expect(stage.await_state(world, "offline")["lag-ms"] > row["lag-ms"] or not row["lag-keys"], "the lag does not grow")
    began = stage.clock.seconds()
    _fill(stage)
    replicas = min(len(running_nodes(stage.source)), stage.source.log.state.replicas) - 1
    expect(stage.require(stage.source, "WAIT", replicas + 1, 0) == replicas, "WAIT counts the standby")
    expect(stage.clock.seconds() - began < 0.5, "the source's clients wait for the standby")
    _recover(stage)


def long_outage(stage: Stage) -> None:
    """Keys are deleted while the link is down, and the source forgets that: it drops the tombstones, and restarts."""
    _fill(stage)
    stage.verify()
    stage.cut_link()
    stage.require(stage.source, "DEL", *_KEYS[::2])
    stage.set_load(running=False)
    stage.run(TOMBSTONE_SETTLE_SECONDS)
    stores = [node.keyspace.stores["default"] for node in running_nodes(stage.source)]
    stage.wait(lambda: "tombstones remain" if any(each.tombstones for each in stores) else "", _COLLECTION_SECONDS)
    _restart_all(stage, stage.source, durable=True)
    stage.set_load(running=True)
    _recover(stage)
    expect(not stage.require(stage.source, "EXISTS", *_KEYS[::2]), "deleted keys are back")


def discarded_writes(stage: Stage) -> None:
    """A source node that is cut off from its replicas gets writes, and is then replaced. An ``async`` store sends them on."""
    _lose_writes_of(stage, _any_host(stage, stage.source))
    _await_discarded(stage)
    _recover(stage)


def late_units(stage: Stage) -> None:
    """Like `discarded_writes`, but they arrive after the new primaries have compared their slots."""
    host = _any_host(stage, stage.source)
    stage.link.slow.update({(host.number, other): _LATE_SECONDS for other in stage.standby.hosts})
    _lose_writes_of(stage, host)
    stage.run(_LATE_SECONDS)
    stage.link.slow.clear()
    _await_discarded(stage)
    _recover(stage)


def failover_with_backlog(stage: Stage) -> None:
    """A source node dies while the standby lacks its latest changes. Its replicas have them."""
    host = _any_host(stage, stage.source)
    stage.link.separate([host.number], stage.standby.hosts)
    stage.run_for(0.5, 1.0)
    host.die()
    stage.run(stage.random.choice((0.0, 4.0)))
    _recover(stage)


def replaced_primary(stage: Stage) -> None:
    """A source node is cut off from its cluster and replaced, but still reaches the standby."""
    source = stage.source
    source.wires.separate([stage.random.choice(list(source.hosts))], source.hosts)
    stage.run_for(6.0, 8.0)
    _recover(stage)


def standby_failover(stage: Stage) -> None:
    """A standby node that is cut off from its replicas receives changes, and then dies."""
    standby = stage.standby
    host = _any_host(stage, standby)
    others = [number for number in standby.hosts if number != host.number]
    standby.wires.separate([host.number], others)
    stage.run_for(0.5, 1.0)
    host.die()
    _recover(stage)


def unreplicated_unit(stage: Stage) -> None:
    """A standby node applies a unit that its replicas never get. The source must not count it as received."""
    source, standby = stage.source, stage.standby
    stage.verify()
    stage.set_load(running=False)
    host = standby.hosts[stage.random.choice([end.host.number for end in stage.link.ends if end.host.number in standby.hosts])]
    keys = (f"unreplicated:{number}" for number in count())
    key = next(each for each in keys if standby.table().lists[slot_of(each.encode())][0] == host.number)
    standby.wires.separate([host.number], standby.hosts)
    stage.require(source, "SET", key, 1)
    stage.run(0.5)
    is_received = any(row["store"] == "default" and has_no_lag(row) for row in stage.status(source))
    host.die()
    expect(count_copies(standby, "default", key.encode()) or not is_received, "the lag is 0 although no replica has a write")
    stage.set_load(running=True)
    _recover(stage)


def unsharding(stage: Stage) -> None:
    """A store is unsharded while it streams, and transfers across its slots begin at once."""
    stage.link.is_down = stage.random.random() < 0.5
    stage.workloads.append(Accounts(stage, "db4", across_slots=True))
    stage.set_load(running=True)
    stage.run_for(0.0, 1.0)
    _recover(stage)


def swaps(stage: Stage) -> None:
    """Keys and whole contents move between two stores."""
    source, random = stage.source, stage.random
    _fill(stage)
    for mode in ("off", "on"):
        for name in ("default", "db1"):
            stage.require(source, "HYPERCACHE.STORE", "SET", name, "SHARDING", mode)
        for key in random.sample(_KEYS, 8) if mode == "off" else ():
            stage.require(source, *random.choice((("SWAPDB", 0, 1), ("MOVE", key, 1), ("COPY", key, key, "DB", 1, "REPLACE"))))
            stage.run_for(0.0, 0.3)
        _recover(stage)


def large_backlog(stage: Stage) -> None:
    """More changes wait than one unit may have, and one value is larger than that too. The link may fail again meanwhile."""
    stage.link.is_down = stage.is_copying = True
    keys = [stage.random.choice(("{large}", "")) + key for key in _KEYS[: REMOTE_ATOMIC_BYTES // MIB + 4]]
    for number, key in enumerate(keys):
        stage.require(stage.source, "SETRANGE", key, MIB if number else REMOTE_ATOMIC_BYTES + MIB, number)
    stage.link.heal()
    stage.run_for(0.0, 2.0)
    stage.link.reset(_any_host(stage, stage.source).number, _any_host(stage, stage.standby).number)
    _recover(stage)
    stage.require(stage.source, "DEL", *keys)
    stage.verify()


def full_standby(stage: Stage) -> None:
    """The standby has too little memory. Neither cluster evicts."""
    limit = max(node.keyspace.used_bytes() for node in running_nodes(stage.standby)) + len(_VALUE) * len(_KEYS) // 8
    for world in stage.worlds:
        stage.require(world, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    _limit_memory(stage, stage.standby, limit, stage.random.choice((None, _any_host(stage, stage.standby))))
    _fill(stage, *(f"full:{stage.clock.seconds()}:{key}" for key in _KEYS))
    row = stage.await_state(stage.source, "full")
    stage.run(3.0)
    expect(stage.await_state(stage.source, "full")["lag-ms"] > row["lag-ms"], "the lag does not grow")
    stage.await_state(stage.standby, "full")
    expect(not any(map(_evicted_count, stage.worlds)), "keys were evicted for a full standby")
    _limit_memory(stage, stage.standby, 0)
    _recover(stage)


def source_evicts(stage: Stage) -> None:
    """The source's evictions reach the standby."""
    limit = max(node.keyspace.used_bytes() for node in running_nodes(stage.source)) + len(_VALUE) * len(_KEYS)
    stage.require(stage.source, "CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    _limit_memory(stage, stage.source, limit)
    for number in range(8):
        stage.ask(stage.source, "MSET", *(word for key in _KEYS[:60] for word in (f"{number}:{key}", _VALUE)))
        stage.run(0.2)
    expect(_evicted_count(stage.source), "the source has evicted nothing")
    _recover(stage)


def empty_source(stage: Stage) -> None:
    """The source loses all copies of some or all slots. The standby keeps its keys until an operator decides."""
    source, standby, random = stage.source, stage.standby, stage.random
    _fill(stage)
    stage.verify()
    stage.link.is_down = random.random() < 0.3
    hosts = [host for host in source.hosts.values() if not host.left]
    is_graceful = random.random() < 0.3
    victims = hosts if is_graceful or random.random() < 0.5 else [source.hosts[each] for each in source.table().lists[0][:3]]
    for host in victims:
        if is_graceful:
            host.stop(durable=False)
        else:
            host.die()
    stage.wait(lambda: "nodes do not stop" if any(host.alive for host in victims) else "", 90.0)
    for host in random.sample(victims, len(victims)):
        stage.run(random.choice((0.0, 0.0, 3.0)))
        host.start()
    stage.await_settled(source)
    stage.link.heal()
    if stage.require(source, "EXISTS", *_KEYS) < len(_KEYS):
        _keep_or_discard(stage)
    elif any(row["state"] == "held" for row in stage.status(source)):
        # Nodes that stop gracefully hand their keys to each other, and the cluster cannot always know that this has succeeded.
        stage.resume(standby)
    _recover(stage)


def _keep_or_discard(stage: Stage) -> None:
    source, standby = stage.source, stage.standby
    stage.run(2.0)
    expect(stage.require(standby, "EXISTS", *_KEYS) == len(_KEYS), "an empty source has erased keys at the standby")
    for world in stage.worlds:
        stage.await_state(world, "held")
    stage.require(source, "FLUSHALL")
    stage.run(1.0)
    promotes = stage.random.random() < 0.5
    if promotes and is_error(stage.ask(standby, REMOTE, "PROMOTE", NAME)):
        stage.require(standby, REMOTE, "PROMOTE", NAME, "FORCE")
        stage.await_writable(source, is_writable=False, seconds=10.0)
    expect(stage.require(standby, "EXISTS", *_KEYS) == len(_KEYS), "a held source has erased keys at the standby")
    stage.resume(stage.random.choice(stage.worlds))
    stage.verify()
    expect(stage.require(source, "EXISTS", *_KEYS) == promotes * len(_KEYS), "the wrong cluster's keys remain")


def source_restart(stage: Stage) -> None:
    """All source nodes restart with their disks. The remote continues without an operator."""
    _restart_all(stage, stage.source, durable=True)
    _recover(stage)


def standby_restart(stage: Stage) -> None:
    """All standby nodes restart, with or without their disks. The source sends what is missing, also if nothing is written."""
    _fill(stage)
    stage.verify()
    stage.is_copying = True
    stage.set_load(running=stage.random.random() < 0.5)
    _restart_all(stage, stage.standby, durable=stage.random.random() < 0.3)
    _recover(stage)


def clock_skew(stage: Stage) -> None:
    """The clocks of one cluster step too far. The remote is held until they step back, or until the others follow."""
    world, seconds = stage.random.choice(stage.worlds), stage.random.choice((-_SKEW_SECONDS, _SKEW_SECONDS))
    seconds += next(iter(stage.other(world).hosts.values())).ahead - next(iter(world.hosts.values())).ahead
    _flush_at_times(stage)
    world.step_clocks(seconds)
    for each in stage.worlds:
        stage.await_state(each, "held")
    stage.run_for(0.0, 2.0)
    if stage.random.random() < 0.5:
        world.step_clocks(-seconds)
    else:
        stage.other(world).step_clocks(seconds)
    _recover_from_clocks(stage)


def clock_correction(stage: Stage) -> None:
    """The clocks of both clusters step back together, so that the stamps of both are ahead."""
    _flush_at_times(stage)
    for world in stage.worlds:
        world.step_clocks(-2 * _SKEW_SECONDS, stage.random.choice((0.0, 0.3)))
    stage.run(1.0)
    _flush_at_times(stage)
    _recover_from_clocks(stage)


def _recover_from_clocks(stage: Stage) -> None:
    """If the source's clocks have stepped back over the expiry of keys, the operator accepts their loss."""
    stage.run(3.0)
    if any("expired early" in row["reason"] for row in stage.status(stage.source)):
        stage.resume(stage.source)
    _recover(stage)


def definitions(stage: Stage) -> None:
    """Stores, mappings, functions and indexes are created, replaced and dropped, also while the link is down."""
    assert stage.mixed is not None
    source, standby = stage.source, stage.standby
    stage.mixed.stores.append("named")
    stage.require(source, "HYPERCACHE.STORE", "CREATE", "strong", "LEVEL", "raft")
    stage.require(source, "SET", "key", 1, store="strong")
    for version in (1, 2):
        stage.link.is_down = stage.random.random() < 0.5
        if version > 1:
            stage.require(source, "HYPERCACHE.STORE", "UNMAP", 5)
            stage.require(source, "HYPERCACHE.STORE", "DROP", "named")
        options = stage.random.choice(((), ("SHARDING", "off"), ("REPLICAS", 2), ("TTL", 100_000_000)))
        stage.require(source, "HYPERCACHE.STORE", "CREATE", "named", *options)
        stage.require(source, "HYPERCACHE.STORE", "MAP", 5, "named")
        stage.require(source, "HSET", f"product:{version}", "price", version, store="named")
        stage.require(source, "FT.CREATE", "products", "PREFIX", 1, "product:", "SCHEMA", "price", "NUMERIC", store="named")
        stage.require(source, "FUNCTION", "LOAD", "REPLACE", _LIBRARY % version)
        stage.run_for(0.0, 1.0)
        _recover(stage)
        found = stage.require(standby, "FT.SEARCH", "products", "@price:[0 9]", "NOCONTENT", store="5")
        expect(found == [1, b"product:%d" % version], f"a search at the standby finds {found}")
        expect(stage.require(standby, "FCALL_RO", "get", 0) == version, "the standby has an old function")
    states = {row["store"]: row["state"] for row in map(row_of, stage.require(source, REMOTE, "STATUS"))}
    expect(states["strong"] == "not-copied" and "strong" not in standby.log.state.stores, f"a store is copied: {states}")
    stage.mixed.stores.remove("named")
    for command in (("UNMAP", 5), ("DROP", "named"), ("DROP", "strong")):
        stage.require(source, "HYPERCACHE.STORE", *command)
    stage.require(source, "FUNCTION", "FLUSH")
    _recover(stage)


def removal(stage: Stage) -> None:
    """REMOVE at either cluster leaves both writable, each with its own data. The standby is then emptied and added again."""
    _fill(stage)
    stage.verify()
    stage.require(stage.random.choice(stage.worlds), REMOTE, "REMOVE", NAME)
    stage.is_copying = True
    for world in stage.worlds:
        stage.await_writable(world, is_writable=True)
    stage.require(stage.source, "DEL", *_KEYS)
    stage.run(1.0)
    expect(stage.require(stage.standby, "EXISTS", *_KEYS) == len(_KEYS), "changes arrive after REMOVE")
    stage.require(stage.standby, "FLUSHALL")
    stage.add_remote()
    _recover(stage)


def _any_host(stage: Stage, world: World) -> Host:
    return stage.random.choice([host for host in world.hosts.values() if not host.left])


def _lose_writes_of(stage: Stage, host: Host) -> None:
    stage.source.wires.separate([host.number], stage.source.hosts)
    for key in _TAGGED_KEYS:
        stage.send(stage.source, [("SET", key, stage.clock.seconds().hex())], lambda _: None, at=host)
    stage.run_for(0.3, 0.8)
    host.die()


def _await_discarded(stage: Stage) -> None:
    """Wait, while the failed node stays down, until the standby has only those of its writes that the source has."""

    def complaint() -> str:
        wanted, found = (stage.ask(world, "MGET", *_TAGGED_KEYS) for world in (stage.source, stage.standby))
        return "" if wanted == found else f"the standby keeps discarded writes: {found} instead of {wanted}"

    stage.wait(complaint)


def _flush_at_times(stage: Stage) -> None:
    if stage.random.random() < 0.7:
        stage.require(stage.source, "FLUSHALL")
    stage.run(0.5)


def _limit_memory(stage: Stage, world: World, limit: int, only: Host | None = None) -> None:
    for host in world.hosts.values() if only is None else [only]:
        expect(stage.ask(world, "CONFIG", "SET", "maxmemory", limit, at=host) == b"OK", "maxmemory cannot be set")


def _fill(stage: Stage, *keys: str) -> None:
    stage.require(stage.source, "MSET", *(word for key in keys or _KEYS for word in (key, _VALUE)))


def _recover(stage: Stage) -> None:
    stage.recover()
    stage.verify()


def _restart_all(stage: Stage, world: World, *, durable: bool) -> None:
    for host in world.hosts.values():
        host.die(durable=durable)
    stage.run_for(0.0, 2.0)
    stage.restart(world)


def _evicted_count(world: World) -> int:
    return sum(store.evicted for node in running_nodes(world) for store in node.keyspace.stores.values())
