"""Two simulated clusters, and what an operator does with them."""

from math import inf
from typing import TYPE_CHECKING, Any, Final

import hiredis

from hypercache.testing.cluster.client import PersistentClient
from hypercache.testing.cluster.standby.contents import difference
from hypercache.testing.raft.invariants import InvariantError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.world import World

type Command = Sequence[bytes | str | int]
type Row = dict[str, Any]
"""A map in a reply of HYPERCACHE.REMOTE."""

NAME: Final = "west"
REMOTE: Final = "HYPERCACHE.REMOTE"
RECOVERY_SECONDS: Final = 30.0
"""Time after the repair of all faults within which each step of a recovery must end."""

_REPLY_SECONDS: Final = 20.0
_MOVING_SECONDS: Final = 60.0
_STEP_SECONDS: Final = 0.02
_POLL_SECONDS: Final = 0.25


class Pair:
    """A source and its standby. Methods that wait advance the clock, and raise InvariantError if they wait in vain."""

    def __init__(self, source: World, standby: World) -> None:
        self.source, self.standby = source, standby  # as far as the operator knows
        self.worlds = source, standby
        self.clock, self.random, self.link, self.trace = source.clock, source.random, source.link, source.trace
        self.is_copying = True  # whether the standby may have slots that are `syncing`
        self.answered = 0
        self._violation = ""

    def other(self, world: World) -> World:
        """Return the other cluster."""
        return self.standby if world is self.source else self.source

    def violated(self, reason: str) -> None:
        """End the run soon. For callbacks, whose exceptions a node may catch."""
        self._violation = self._violation or reason

    # Time

    def run(self, seconds: float) -> None:
        """Advance the clock."""
        end = self.clock.seconds() + seconds
        while self.clock.seconds() < end:
            self.clock.run_until(min(self.clock.seconds() + _STEP_SECONDS, end))
            if self._violation:
                raise InvariantError(self._violation)

    def wait(self, complaint: Callable[[], str], seconds: float = RECOVERY_SECONDS, step: float = _POLL_SECONDS) -> None:
        """Wait until ``complaint`` returns an empty string."""
        end = self.clock.seconds() + seconds
        while reason := complaint():
            if self.clock.seconds() > end:
                raise InvariantError(f"after {seconds:g} s, {reason}")
            self.run(step)

    # Commands

    def send(
        self, world: World, commands: Sequence[Command], done: Callable[[Any], object], at: Machine[Any] | None = None
    ) -> None:
        """Send a pipeline on a new connection, by default to a random node. ``done`` gets the last reply, or an error."""
        hosts = [host for host in world.hosts.values() if host.is_running and host.identity.cluster_id and not host.left]
        if not hosts:
            self.clock.schedule(_POLL_SECONDS, done, hiredis.ReplyError("no node runs"))
            return
        client = PersistentClient(world, at or self.random.choice(hosts))

        def end(replies: list[Any]) -> None:
            if timeout.active():
                timeout.cancel()
                client.close()
                self.answered += not is_error(replies[-1])
                done(replies[-1])

        def give_up() -> None:
            client.close()
            done(hiredis.ReplyError("no reply"))

        timeout = self.clock.callLater(_REPLY_SECONDS, give_up)
        client.send([[each if isinstance(each, bytes) else str(each).encode() for each in command] for command in commands], end)

    def ask(self, world: World, *command: bytes | str | int, store: str = "", at: Machine[Any] | None = None) -> Any:
        """Return the reply to a command, which may be an error."""
        replies: list[Any] = []
        self.send(world, [("SELECT", store), command] if store else [command], replies.append, at)
        while not replies:
            self.run(_STEP_SECONDS)
        return replies[0]

    def require(self, world: World, *command: bytes | str | int, store: str = "") -> Any:
        """Return the reply to a command that must succeed."""
        reply = self.ask(world, *command, store=store)
        if is_error(reply):
            raise InvariantError(f"{command[:4]} fails in cluster {world.cluster_id}: {reply}")
        return reply

    def status(self, world: World) -> list[Row]:
        """Return the rows of STATUS for the stores that are copied; none if it fails."""
        return rows_of(self.ask(world, REMOTE, "STATUS"))

    # Faults and recovery

    def cut_link(self) -> None:
        """Block all traffic between the clusters. The nodes may notice at once, or only by the silence."""
        self.link.is_down = True
        if self.random.random() < 0.5:
            for end in list(self.link.ends):
                end.cut()

    def restart(self, world: World) -> None:
        """Start or resume all nodes of a cluster, and heal its partitions."""
        world.wires.heal()
        for host in world.hosts.values():
            if not host.alive and not host.left:
                host.start()
            host.wake()

    def await_settled(self, *worlds: World) -> None:
        """Wait until all nodes of some clusters are in sync, and no slots move."""

        def complaint(world: World) -> str:
            if not world.log.leader:
                return f"cluster {world.cluster_id} has no leader"
            boots = {(each.node_id, each.boot) for each in world.log.state.members.values()}
            unknown = [
                each.number for each in world.hosts.values() if not each.left and (each.number, each.identity.boot) not in boots
            ]
            return f"the cluster has not admitted the nodes {unknown}" if unknown else world.unsettled_reason()

        self.wait(lambda: "".join(map(complaint, worlds)), _MOVING_SECONDS)

    def await_state(self, world: World, state: str, seconds: float = RECOVERY_SECONDS, store: str = "default") -> Row:
        """Wait until a cluster reports a state for a store, and return that row."""
        found: list[Row] = []

        def complaint() -> str:
            rows = self.status(world)
            found.extend(row for row in rows if (row["store"], row["state"]) == (store, state))
            return "" if found else f"cluster {world.cluster_id} does not report {state}: {rows}"

        self.wait(complaint, seconds)
        return found[0]

    def await_streaming(self, seconds: float = RECOVERY_SECONDS, lag_max_ms: float = inf) -> None:
        """Wait until the clusters agree on their roles and are `in-sync`, and update `source` and `standby`."""

        def complaint() -> str:
            rows = [self.status(world) for world in (self.source, self.standby)]
            states = [{(row["role"], row["state"]) for row in each} for each in rows]
            expected = [{("source", "in-sync")}, {("standby", "in-sync")}]
            if states == expected[::-1]:
                self.source, self.standby = self.standby, self.source
            elif states != expected:
                return f"changes are not streaming: {rows}"
            # Messages of a slow link that has been repaired may still be in transit.
            return f"the standby lags: {rows}" if any(row["lag-ms"] > lag_max_ms for each in rows for row in each) else ""

        self.wait(complaint, seconds)
        self.is_copying = False

    def await_no_lag(self) -> None:
        """Wait until the source reports that the standby has all writes."""

        def complaint() -> str:
            rows = self.status(self.source)
            return "" if rows and all(map(has_no_lag, rows)) else f"the standby lags: {rows}"

        self.wait(complaint)

    def await_equal(self) -> None:
        """Wait until all replicas of both clusters have the same data."""
        self.wait(lambda: difference(self.source, self.standby), step=1.0)


def is_error(reply: Any) -> bool:
    """Return whether a reply is an error."""
    return isinstance(reply, hiredis.ReplyError)


def row_of(reply: list[Any]) -> Row:
    """Decode a map in RESP2."""
    return {
        name.decode(): value.decode() if isinstance(value, bytes) else value
        for name, value in zip(reply[::2], reply[1::2], strict=True)
    }


def rows_of(reply: Any) -> list[Row]:
    """Decode a reply of STATUS, without the stores that are not copied."""
    return [] if is_error(reply) else [row for row in map(row_of, reply) if row["state"] != "not-copied"]


def has_no_lag(row: Row) -> bool:
    """Return whether a row says that the standby has every earlier write."""
    return (row["role"], row["state"], row["lag-ms"], row["lag-keys"]) == ("source", "in-sync", 0, 0)
