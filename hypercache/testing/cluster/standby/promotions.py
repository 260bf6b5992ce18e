"""Staged promotions of a standby. Each begins and ends while the clients write."""

from typing import TYPE_CHECKING, Any, Final

from hypercache.testing.cluster.faults import ClusterFaults, ClusterNemesis
from hypercache.testing.cluster.standby.pair import NAME, REMOTE, is_error, row_of
from hypercache.testing.cluster.standby.stage import expect

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.testing.cluster.standby.stage import Stage
    from hypercache.testing.cluster.world import World

_APPLY_SECONDS: Final = 0.05
"""A real node that lags waits in a read. The model fails that read, so the reply to PROMOTE may precede the node's new role."""

_PROMOTION_SECONDS: Final = 2.0
"""The longest time that a planned promotion may take without a fault."""

_FAULTS: Final = ClusterFaults(every=0.7, singly=True, crash=1.0, upgrade=1.0, reset=1.0, lag=1.0, depose=1.0, weigh=2.0)


def planned_promotion(stage: Stage) -> None:
    """The clusters swap their roles quickly."""
    stage.recover(lag_max_ms=1000)
    new, began = stage.standby, stage.clock.seconds()
    _allow_writes(stage, new)
    # A failed read is a fault, and this promotion has none.
    for world in stage.worlds:
        world.log.reads_wait = True
    stage.require(new, REMOTE, "PROMOTE", NAME)
    for world in stage.worlds:
        world.log.reads_wait = False
    expect(stage.clock.seconds() - began < _PROMOTION_SECONDS, f"a promotion takes {stage.clock.seconds() - began:.2f} s")
    stage.source, stage.standby = new, stage.source
    _forbid_writes_at_standby(stage)
    stage.await_writable(new, is_writable=True, seconds=_APPLY_SECONDS)
    stage.run_for(0.0, 1.0)


def promotion_with_backlog(stage: Stage) -> None:
    """The changes of one source node are late when a promotion begins."""
    stage.recover()
    late = [stage.random.choice(list(stage.source.hosts))]
    stage.link.separate(late, stage.standby.hosts, one_way=True)
    stage.run_for(0.3, 1.0)
    _promote_through(stage, stage.link.heal, stage.random.uniform(1.0, 3.0))


def promotion_with_cut(stage: Stage) -> None:
    """The link fails at some moment of a planned promotion."""
    stage.recover()
    _promote_through(stage, stage.cut_link, stage.random.uniform(0.0, 0.7))


def promotion_with_failure(stage: Stage) -> None:
    """A node of either cluster, often its leader, is killed, paused or cut off at some moment of a planned promotion."""
    stage.recover()
    random = stage.random
    world = random.choice(stage.worlds)
    numbers = [number for number, host in world.hosts.items() if not host.left]
    host = world.hosts[random.choice((world.log.leader or numbers[0], random.choice(numbers)))]
    faults: dict[str, Callable[[], object]] = {
        "killed": host.die,
        "killed with its disk intact": lambda: host.die(durable=True),
        "paused": host.sleep,
        "cut off": lambda: world.wires.separate([host.number], numbers),
    }
    kind = random.choice(list(faults))
    stage.trace(f"node {host.number} will be {kind}")
    _promote_through(stage, faults[kind], random.uniform(0.0, 0.7))


def promotion_during_faults(stage: Stage) -> None:
    """A planned promotion begins while one node of each cluster at a time fails, and slots move."""
    stage.recover()
    nemeses = [ClusterNemesis(world, _FAULTS) for world in stage.worlds]
    for each in nemeses:
        each.start()

    def repair() -> None:
        for each in nemeses:
            each.stop()

    stage.run_for(0.0, 3.0)
    _promote_through(stage, repair, stage.random.uniform(0.5, 3.0))


def _promote_through(stage: Stage, event: Callable[[], object], delay: float) -> None:
    """Whatever the reply to PROMOTE, one cluster is the source afterwards. After OK it is the former standby."""
    new = stage.standby
    replies: list[Any] = []
    _allow_writes(stage, new)
    stage.send(new, [(REMOTE, "PROMOTE", NAME)], replies.append)
    stage.run(delay)
    stage.trace("the event happens")
    event()
    stage.run(stage.random.choice((0.2, 3.0, 12.0)) * stage.random.uniform(0.5, 1.0))
    stage.link.heal()
    for world in stage.worlds:
        stage.restart(world)
    stage.wait(lambda: "" if replies else "PROMOTE has no reply")
    if is_error(replies[0]):
        # The promotion may go on without its client, for as long as its limit allows.
        stage.run(stage.random.uniform(10.0, 11.0))
    stage.recover()
    expect(is_error(replies[0]) or stage.source is new, "PROMOTE has succeeded, but the roles are as before")
    expect("nothing has changed" not in str(replies[0]) or stage.standby is new, f"the roles are swapped after: {replies[0]}")
    _forbid_writes_at_standby(stage)
    stage.verify()


def forced_after_outage(stage: Stage) -> None:
    """All source nodes lose power, and return with their disks after a forced promotion."""
    stage.cut_link()
    stage.run_for(0.0, 0.3)
    for host in stage.source.hosts.values():
        host.die(durable=True)
    _force(stage)


def forced_in_partition(stage: Stage) -> None:
    """The link fails, and the source keeps accepting writes while the standby is promoted by force."""
    stage.cut_link()
    stage.run_for(0.0, 2.0)
    _force(stage)


def forced_with_flush(stage: Stage) -> None:
    """One cluster is flushed while both are writable. The former source gets earlier records again, and loses later ones."""
    flushed = stage.random.choice(stage.worlds)
    stage.cut_link()
    stage.run_for(0.0, 1.0)

    def diverge() -> None:
        stage.require(flushed, "FLUSHALL")
        stage.run(0.1)
        for world in stage.worlds:
            stage.require(world, "SET", f"after the flush:{world.cluster_id}", 1)

    _force(stage, diverge)


def forced_with_late_node(stage: Stage) -> None:
    """The standby lacks the latest changes of one source node only."""
    stage.recover()
    stage.link.separate([stage.random.choice(list(stage.source.hosts))], stage.standby.hosts)
    stage.run_for(1.0, 3.0)
    forced_in_partition(stage)


def forced_while_streaming(stage: Stage) -> None:
    """An operator forces a promotion although nothing has failed."""
    stage.recover()
    _force(stage)


def forced_after_standby_restart(stage: Stage) -> None:
    """The standby has lost its data while the link is down, and must not claim to have any write."""
    stage.recover()
    stage.link.is_down = stage.is_copying = True
    stage.run(0.2)
    if stage.ledger is not None:
        stage.ledger.is_monitoring = False
    for host in stage.standby.hosts.values():
        host.die()
    stage.restart(stage.standby)
    _force(stage)


def _force(stage: Stage, while_split: Callable[[], None] = lambda: None) -> None:
    old, new, ledger = stage.source, stage.standby, stage.ledger
    stage.await_settled(new)
    _allow_writes(stage, new)
    if ledger is not None:
        ledger.is_split = True
    result = row_of(stage.require(new, REMOTE, "PROMOTE", NAME, "FORCE"))
    stage.source, stage.standby, stage.is_copying = new, old, True
    if stage.accounts is not None and result["syncing-slots"]:
        stage.accounts.may_be_torn = True
    stage.await_writable(new, is_writable=True, seconds=_APPLY_SECONDS)
    if ledger is not None:
        ledger.forced(new, result["complete-ms"])
    while_split()
    stage.run_for(0.0, 2.0)
    _return_of_former_source(stage)


def _return_of_former_source(stage: Stage) -> None:
    """It refuses writes, and keeps its own until RESUME discards them."""
    old, ledger = stage.standby, stage.ledger
    stage.link.heal()
    stage.restart(old)
    stage.await_settled(old)
    stage.await_writable(old, is_writable=False, seconds=10.0)
    for world in stage.worlds:
        stage.await_state(world, "held")
    if ledger is not None:
        ledger.only_writable(stage.source)
        keys = ledger.keys_in(old)
        stage.run(1.0)
        expect(keys == ledger.keys_in(old), "the data of the former source changes before RESUME")
    stage.resume(stage.random.choice(stage.worlds))
    if ledger is not None:
        ledger.rejoined()
    stage.verify()


def _allow_writes(stage: Stage, world: World) -> None:
    if stage.ledger is not None:
        stage.ledger.promotion_begins(world)


def _forbid_writes_at_standby(stage: Stage) -> None:
    if stage.ledger is not None:
        stage.ledger.only_writable(stage.source)
