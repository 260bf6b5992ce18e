"""Script that replays a scenario in which the swarm simulation has once found a fault, and prints its events.

Each is named by the seed that has drawn it. It is written out, so that it stays the same when seeds draw other scenarios.
"""

import sys
from typing import Any

import hypercache.testing.few_slots  # noqa: F401 - must precede any import that uses the slot count
from hypercache.cluster_state.state import Level
from hypercache.testing._swarm.scenario import Memory, Step, StoreSpec, SwarmScenario
from hypercache.testing._swarm.simulation import SWARM_SECONDS, simulate_swarm
from hypercache.testing.sim.seeds import prepare_process

STAYS = SWARM_SECONDS


def store(name: str, *workloads: str, **options: Any) -> StoreSpec:
    return StoreSpec(name, workloads=workloads, **options)


FLUSHED = store("db1", "Flushes", sharding="off")
HELD_FLUSHED = store("db1", "Flushes", sharding="off", level=Level.ASYNC)

SCENARIOS = {
    25: SwarmScenario(
        proxies=1,
        persistence="log",
        fsync="always",
        stores=(store("default", "Appends", "Sessions", sharding="off"), store("named", "Expiring", "Appends", "Renames")),
        steps=(Step(1, "RollingRestart", 2.65, 2.61, 33), Step(2, "LostDirectory", 14.5, 1.25, 3)),
    ),
    558: SwarmScenario(
        replicas=2,
        has_small_outbox=True,
        has_few_tombstones=True,
        out_after=3,
        stores=(store("default", "Register", "Counter", "Appends", replicas=2), store("named", "Sessions", "Expiring", "Counter")),
        steps=(Step(3, "LostDirectory", 14.5, 5.83, 48),),
    ),
    1032: SwarmScenario(
        stores=(store("named", "Appends", "Counter", is_switched=True),),
        steps=tuple(Step(number, "SwitchLevel", 1.0 + 0.31 * number, 0.1) for number in range(60)),
    ),
    1225: SwarmScenario(
        nodes=2,
        persistence="log",
        memory=Memory.EVICTING,
        has_small_node=True,
        has_small_outbox=True,
        has_subscribers=True,
        out_after=3,
        skew=0.5,
        stores=(
            store("default", "Sessions", "Counter"),
            store("named", "Queue", sharding="off"),
            store("raft", "Transfers", level=Level.RAFT),
        ),
        steps=(
            Step(0, "CutOff", 2.5, 0.15, 40),
            Step(1, "Kill", 14.5, 3.36, 58),
            Step(2, "SickDisk", 14.5, 0.18, 8, "snapshot half written"),
            Step(3, "ClockStep", 14.24, 2.2, 4),
        ),
    ),
    1265: SwarmScenario(
        stores=(store("default", "Appends", replicas=2), store("named", "Appends", "Counter", level=Level.ASYNC)),
        replicas=2,
        steps=(Step(2, "AcceptLoss", 5.93, 6.8, 1), Step(3, "LastCopy", 5.93, 5.2, 0, "caught up")),
    ),
    2479: SwarmScenario(
        replicas=2,
        persistence="snapshot",
        memory=Memory.REFUSING,
        has_index=True,
        skew=0.05,
        stores=(
            store("default", "Appends", "Transfers", "Documents", level=Level.ASYNC, replicas=2, sharding="off"),
            store("named", "Expiring", "Counter", replicas=2, has_resolver=True),
            store("raft", "Transfers", "Register", level=Level.RAFT),
        ),
        steps=(Step(0, "AcceptLoss", 2.5, 4.015, 50), Step(1, "RestartWhileCutOff", 2.5, 1.124, 53, "handover begun")),
    ),
    2610: SwarmScenario(
        has_index=True,
        is_held=True,
        skew=0.5,
        stores=(
            store("default", "Transfers", "Documents", level=Level.ASYNC),
            store("named", "Queue", "Counter", level=Level.ASYNC, sharding="off"),
            store("raft", "Register", level=Level.RAFT),
        ),
        steps=(
            Step(0, "PowerLoss", 2.5, 4.236408, 26),
            Step(1, "RaiseLevel", 2.5, 6.622114, 50, "handover begun"),
            Step(2, "SlowReplica", 2.599844, 0.538916, 24),
            Step(3, "AllLinks", 14.5, 0.222816, 19),
            Step(4, "CutOff", 14.523616, STAYS, 9),
            Step(5, "AcceptLoss", 14.523616, 4.889721, 57, "marked down"),
            Step(6, "RaiseLevel", 14.523616, 0.231324, 42, "handover begun"),
            Step(7, "ClockStep", 15.383408, 0.216058, 9),
        ),
    ),
    2732: SwarmScenario(
        nodes=4,
        proxies=1,
        persistence="log",
        memory=Memory.EVICTING,
        has_small_outbox=True,
        has_few_tombstones=True,
        stores=(
            store("default", "Appends"),
            store("named", "Appends", level=Level.ASYNC, sharding="off"),
            store("raft", "Register", level=Level.RAFT),
        ),
        steps=(
            Step(0, "RollingRestart", 2.5, 0.1997, 53),
            Step(1, "LastCopy", 2.5, 4.7902, 14),
            Step(2, "AllLinks", 2.5179, 0.2508, 17),
            Step(3, "PowerLoss", 14.5, STAYS, 56),
            Step(4, "AcceptLoss", 14.9958, 0.1864, 16),
            Step(5, "Remove", 14.9958, 6.3566, 21, "caught up"),
        ),
    ),
    2736: SwarmScenario(
        replicas=2,
        skew=0.5,
        stores=(store("default", "Appends", "Renames", replicas=2, sharding="off"), store("named", "Renames")),
        steps=(
            Step(0, "LastCopy", 2.5, 0.2275, 41),
            Step(1, "CutOff", 2.5, 0.5009, 43, "caught up"),
            Step(2, "Join", 3.5365, 0.25, 49),
        ),
    ),
    5132: SwarmScenario(
        nodes=2,
        proxies=1,
        persistence="log",
        has_few_tombstones=True,
        has_standby=True,
        has_subscribers=True,
        skew=0.5,
        stores=(store("default", "Expiring", sharding="off"),),
        steps=(
            Step(0, "PowerLoss", 2.5, 4.531506, 8),
            Step(1, "RestartWhileCutOff", 2.548529, 0.338776, 47),
        ),
    ),
    77070: SwarmScenario(
        replicas=2,
        persistence="log",
        memory=Memory.EVICTING,
        has_index=True,
        out_after=3,
        stores=(store("default", "Expiring", "Counter", "Documents", replicas=2),),
        steps=(
            Step(0, "Split", 2.5, 4.09, 50),
            Step(1, "SickDisk", 2.5, 0.57, 2, "snapshot half written"),
            Step(2, "CutOff", 14.5, 0.19, 1),
            Step(3, "Pause", 14.54, STAYS, 0),
            Step(4, "Pause", 14.54, STAYS, 51, "plan ended"),
        ),
    ),
    131888: SwarmScenario(
        nodes=5,
        persistence="snapshot",
        has_small_outbox=True,
        has_few_tombstones=True,
        is_held=True,
        skew=0.05,
        stores=(
            store("default", "Register", "Counter", sharding="off", level=Level.ASYNC),
            store("named", "Register", "Expiring", level=Level.ASYNC),
            HELD_FLUSHED,
        ),
        steps=(
            Step(0, "RestartWhileCutOff", 2.5, 4.23, 24),
            Step(1, "RestartWhileCutOff", 2.5, 3.51, 39, "marked up"),
            Step(2, "RestartWhileCutOff", 14.5, STAYS, 29),
            Step(3, "RestartWhileCutOff", 18.0, 2.3, 35),
        ),
    ),
    132007: SwarmScenario(
        proxies=1,
        persistence="log",
        fsync="always",
        out_after=3,
        stores=(store("default", "Renames", "Sessions"), store("named", "Renames", "Register", sharding="off"), FLUSHED),
        steps=(
            Step(0, "Join", 2.5, 6.9, 28),
            Step(1, "PowerLoss", 2.5, 0.26, 15, "plan ended"),
            Step(2, "ProxyFailure", 2.5, 5.46, 32, "caught up"),
            Step(3, "PowerLoss", 2.5, 6.02, 46, "plan ended"),
            Step(4, "Pause", 14.5, STAYS, 46),
            Step(5, "CutOff", 14.53, STAYS, 46),
        ),
    ),
    132305: SwarmScenario(
        proxies=1,
        persistence="snapshot",
        memory=Memory.EVICTING,
        has_few_tombstones=True,
        out_after=3,
        skew=0.05,
        stores=(store("default", "Register", sharding="off"), store("named", "Queue", "Counter", is_resharded=True), FLUSHED),
        steps=(
            Step(0, "Reshard", 2.5, 0.29, 10),
            Step(1, "CutOff", 2.53, 5.4, 37),
            Step(2, "Kill", 2.53, 0.13, 24, "handover begun"),
            Step(3, "Kill", 14.5, STAYS, 24),
            Step(4, "Reset", 14.5, 0.14, 22, "plan begun"),
            Step(5, "CutOff", 14.5, STAYS, 10, "plan ended"),
        ),
    ),
    133034: SwarmScenario(
        proxies=1,
        persistence="storage",
        skew=0.5,
        stores=(store("default", "Queue", "Appends", sharding="off", is_resharded=True),),
        steps=(
            Step(0, "CutOff", 2.5, 4.18, 40),
            Step(2, "Pause", 2.5, 2.68, 32, "handover begun"),
            Step(3, "Reshard", 14.5, 4.86, 47),
            Step(4, "Split", 14.5, 5.43, 8, "plan ended"),
            Step(5, "StorageFailure", 14.51, 5.28, 9),
        ),
    ),
    133643: SwarmScenario(
        persistence="storage",
        has_small_outbox=True,
        has_few_tombstones=True,
        is_held=True,
        skew=0.5,
        stores=(store("default", "Renames", level=Level.ASYNC), store("raft", "Register", level=Level.RAFT), HELD_FLUSHED),
        steps=(
            Step(0, "CutOff", 2.5, 5.62, 48),
            Step(1, "RaiseLevel", 2.5, 0.17, 35, "caught up"),
            Step(2, "CutOff", 14.5, STAYS, 52),
        ),
    ),
}


if __name__ == "__main__":
    prepare_process()
    seed = int(sys.argv[1])
    simulate_swarm(seed, scenario=SCENARIOS[seed], traced=True)
