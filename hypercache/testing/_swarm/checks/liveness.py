"""The checks that the cluster serves again, first with a majority and then with all nodes."""

from itertools import cycle
from typing import TYPE_CHECKING, Any, Final

from hypercache.testing._swarm.checks.base import Check
from hypercache.testing._swarm.health import RECOVERY_SECONDS
from hypercache.testing._swarm.history import Violation
from hypercache.testing._swarm.workloads.counters import Counter
from hypercache.testing._swarm.workloads.registers import SWAPPED_STORES

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from hypercache.testing._swarm.history import Request
    from hypercache.testing._swarm.scenario import StoreSpec
    from hypercache.testing._swarm.workloads.base import Workload
    from hypercache.testing.cluster.machine import Machine

_PROBES_COUNT: Final = 4
"""The keys per store that must accept a write."""


class _Requests(Check):
    """A check that repeats requests until they succeed."""

    def _complete(
        self, kind: str, groups: Sequence[Workload], send: Callable[[Workload, Machine[Any]], Request], absent: set[int]
    ) -> Iterator[Violation]:
        load = self._stage.load
        requests: dict[Workload, Request] = {}
        errors: dict[Workload, str] = dict.fromkeys(groups, "no reply")

        def complaint() -> str:
            hosts = [each for each in self._stage.hosts if each.number not in absent | self._stage.world.leaving]
            for group, host in zip(groups, cycle(hosts)):
                last = requests.get(group)
                if group not in errors or last in load.clients.pending:
                    continue
                if last is not None and last.is_acknowledged:
                    del errors[group]
                elif load.can_use(host, group.store):
                    errors[group] = f"{last}: {last.reply}" if last else errors[group]
                    requests[group] = send(group, host)
            return next(iter(errors.values()), "")

        self._wait(complaint)
        for group, error in errors.items():
            yield Violation(f"{kind} ({group.store.level})", f"{group.key} in {group.store.name}: {error}")

    def _probe(self, kind: str, stores: Sequence[StoreSpec], absent: set[int]) -> Iterator[Violation]:
        load = self._stage.load
        # A workload that flushes would remove the keys.
        stores = [each for each in stores if each.name not in SWAPPED_STORES]
        groups = [load.new_group(Counter, store) for store in stores for _ in range(_PROBES_COUNT)]
        return self._complete(kind, groups, load.write, absent)


class MajorityServes(_Requests):
    """While the faults of a minority stay, each store whose data the majority has accepts writes, also after ``raft.out_after``."""

    def run(self) -> Iterator[Violation]:
        """Write to each such store through the nodes of the majority."""
        stage, absent = self._stage, {each.host.number for each in self._nemesis.open}
        if not absent:
            return
        # The links of a fault that has ended may heal one by one. Until then, it is unknown how many nodes have failed together.
        self._wait(lambda: "" if stage.health.has_majority else "no majority")
        for pause in (0, stage.scenario.out_after + RECOVERY_SECONDS) if stage.scenario.out_after else (0,):
            stage.operator.run(pause)
            stores = [each for each in stage.load.stores if self._has_data(each, absent)]
            if found := list(self._probe("the majority does not serve", stores, absent)):
                yield from found
                return

    def _has_data(self, store: StoreSpec, absent: set[int]) -> bool:
        if not store.is_on_ring:
            return True
        # A slot needs half of its holders.
        return 2 * len(absent) <= store.replicas and self._stage.health.outages[-1] < min(
            store.replicas, self._stage.scenario.nodes
        )


class ClusterRecovers(_Requests):
    """After the repair of all faults, each request gets its reply, each store accepts writes, and all nodes get in sync."""

    def run(self) -> Iterator[Violation]:
        """Repair the faults. No operator command follows."""
        stage = self._stage
        self._nemesis.repair()
        if reason := self._wait(lambda: "a node does not restart" if stage.health.failed else ""):
            yield Violation("no recovery", reason)
        yield from self._probe("the cluster does not serve", list(stage.load.stores), set())
        if reason := self._wait(stage.world.unsettled_reason):
            yield Violation("the cluster does not settle", reason)
        if request := self._wait(lambda: str(next(iter(stage.load.clients.pending), ""))):
            yield Violation("no reply", request)


class FinalReads(_Requests):
    """All keys can be read. `Histories` judges the replies."""

    def run(self) -> Iterator[Violation]:
        """Read each group that has been written."""
        load = self._stage.load
        groups = [each for each in load.groups if each.writes and each.store in load.stores]
        return self._complete("the cluster does not serve", groups, load.read, set())
