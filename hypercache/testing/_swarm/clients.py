"""The clients' connections. They stay open, also to nodes that are cut off, and no request is sent twice."""

from collections import defaultdict
from typing import TYPE_CHECKING, Any, Final

from hypercache.listeners import Listeners
from hypercache.testing.checker.histories import Outcome
from hypercache.testing.cluster.client import PersistentClient
from hypercache.testing.cluster.standby.pair import is_error

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.testing._swarm.history import Command, Request
    from hypercache.testing._swarm.scenario import StoreSpec
    from hypercache.testing.cluster.machine import Machine
    from hypercache.testing.cluster.process import SimulatedProcess
    from hypercache.testing.cluster.world import World

_REFUSALS: Final = ("CLUSTERDOWN", "TRYAGAIN", "BUSY", "OOM", "LOADING", "READONLY", "EXECABORT")
"""The errors after which a command has not run (docs/reference/errors.md)."""

_NO_LOSS: Final = "has no reported loss to accept"

_WRONG_REPLIES: Final = ("WRONGTYPE", "CROSSSLOT")
"""No fault explains these errors. They count as results, so that the check of a reply's type finds them."""

_WAIT_TIMEOUT_MS: Final = 1500


class Clients:
    """A pool of connections for each machine and store."""

    def __init__(self, world: World) -> None:
        self.answered = 0
        self.pending: dict[Request, str] = {}  # the requests without a reply, and the names of their keys
        self.refused: Listeners[[Request]] = Listeners()  # called when a request is known to have had no effect
        self._world = world
        self._idle: defaultdict[tuple[int, StoreSpec], list[PersistentClient]] = defaultdict(list)

    def send(
        self,
        machine: Machine[Any],
        store: StoreSpec,
        request: Request,
        label: str,
        *,
        replicas: int = 0,
        succeeded: Callable[[], object] = bool,
    ) -> None:
        """Send a request to a machine that is up, and record the outcome in it. With ``replicas``, pipeline WAIT behind it."""
        request.machine, request.sent_at = machine.number, self._world.clock.seconds()
        self.pending[request], node = label, machine.node
        commands = [*request.commands, *([("WAIT", replicas, _WAIT_TIMEOUT_MS)] if replicas else [])]
        idle = self._idle[machine.number, store]
        idle[:] = [each for each in idle if not each.is_closed]

        def on_selected(replies: list[Any]) -> None:
            if is_error(replies[0]):
                client.close()
                self._end(request, node, Outcome.FAILED, replies[0])
            else:
                client.send(_encoded(commands), on_replies)

        def on_replies(replies: list[Any]) -> None:
            reply = replies[len(request.commands) - 1]
            if replicas and isinstance(replies[-1], int):
                request.confirmed = replies[-1]
            self._end(request, node, outcome_of(request, reply, is_closed=client.is_closed), reply)
            if request.is_acknowledged:
                idle.append(client)
                succeeded()
            else:
                client.close()

        if idle:
            client = idle.pop()
            client.send(_encoded(commands), on_replies)
        else:
            client = PersistentClient(self._world, machine)
            client.send(_encoded([("SELECT", self._selector(machine, store))]), on_selected)

    def _selector(self, machine: Machine[Any], store: StoreSpec) -> str | int:
        """Return a store's database number if a node has a mapping for it, and otherwise its name."""
        host = self._world.hosts.get(machine.number)
        mappings = host.node.control.state.databases if host is not None and host.node is not None else {}
        return next((number for number, name in mappings.items() if name == store.name), store.name)

    def _end(self, request: Request, node: SimulatedProcess | None, outcome: Outcome, reply: Any) -> None:
        request.outcome, request.reply = outcome, reply
        request.is_at_stopping_node = node is None or node.is_stopping or node.env.ports.listening("resp") is None or node.has_ended
        if outcome is not Outcome.UNKNOWN:
            request.ended_at = self._world.clock.seconds()
        self.answered += request.is_acknowledged
        self._world.trace(f"[{self.pending.pop(request)}] {request}: {reply!r:.150}")
        if outcome is Outcome.FAILED:
            self.refused(request)


def outcome_of(request: Request, reply: Any, *, is_closed: bool) -> Outcome:
    """Return what a reply says about a request."""
    if is_error(reply) and not str(reply).startswith(_WRONG_REPLIES):
        is_refusal = str(reply).startswith(_REFUSALS) or _NO_LOSS in str(reply)
        return Outcome.FAILED if is_refusal and not is_closed else Outcome.UNKNOWN
    if reply is None and request.commands[0][0] == "WATCH":
        return Outcome.FAILED
    return Outcome.UNKNOWN if isinstance(reply, list) and any(map(is_error, reply)) else Outcome.OK


def _encoded(commands: Sequence[Command]) -> list[list[bytes]]:
    return [[str(each).encode() for each in command] for command in commands]
