"""The dashboard's queries that a member answers about itself: slow log, clients and links."""

from heapq import nsmallest
from typing import TYPE_CHECKING, Any, Final

from hypercache.admin.dashboard._limits import DASHBOARD_ROWS_MAX_COUNT
from hypercache.admin.dashboard.display import display
from hypercache.resp.commands.server.client import describe

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.admin.dashboard.commands import UserCommands
    from hypercache.net.metrics import MessageMetrics
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.resp_server.factory import ClientFactory

_COMMAND_MAX_BYTES: Final = 200


class ClientQueries:
    """The queries about this member's clients, each on behalf of a user."""

    def __init__(self, commands: UserCommands, clients: ClientFactory) -> None:
        self._commands = commands
        self._clients = clients

    async def slow_log(self, user: str) -> dict[str, Any]:
        """Return the latest entries of the slow log."""
        (entries,) = await self._commands.run(user, "", ("SLOWLOG", "GET", DASHBOARD_ROWS_MAX_COUNT))
        rows = [
            {
                "id": number,
                "time": time,
                "microseconds": took,
                "command": _command_line(arguments),
                "client": display(name or (b"another member" if address == b"?:0" else address)),
            }
            for number, time, took, arguments, address, name in entries
        ]
        return {"rows": rows, "total": len(rows)}

    async def reset_slow_log(self, user: str) -> dict[str, Any]:
        """Empty the slow log."""
        await self._commands.run(user, "", ("SLOWLOG", "RESET"))
        return {"rows": [], "total": 0}

    def clients(self, user: str) -> dict[str, Any]:
        """Return the fields of CLIENT LIST for the most recently active clients. Describing all could take too long."""
        self._commands.require(user, b"CLIENT", b"LIST")
        active = nsmallest(DASHBOARD_ROWS_MAX_COUNT, self._clients, key=lambda client: -client.session.last_ms)
        fields = [(field.partition("=") for field in describe(client).split()) for client in active]
        rows = [{name: display(value.encode(errors="replace")) for name, _, value in each} for each in fields]
        return {"rows": rows, "total": len(self._clients)}

    async def kill_client(self, user: str, client: int) -> int:
        """Close a client's connection. Return 0 if it is already closed."""
        (count,) = await self._commands.run(user, "", ("CLIENT", "KILL", "ID", client))
        return int(count)


def _command_line(arguments: list[bytes]) -> str:
    """Return the start of a command. An argument is in quotes if its end would be unclear."""
    words, room = [], _COMMAND_MAX_BYTES
    for argument in arguments:
        if room <= 0:
            words.append("…")
            break
        word = display(argument, room).replace('"', '\\"')
        words.append(word if argument.split() == [argument] else f'"{word}"')
        room -= len(argument) + 1
    return " ".join(words)


def link_rows(metrics: MessageMetrics, links: Iterable[PeerLink], seconds: float) -> dict[str, Any]:
    """Return the counters and latencies of each link and message type, since the link was opened."""
    rows = [
        {
            "peer": str(link.node_id),
            "type": metrics.name_of(message_type),
            "sent": meter.sent,
            "received": meter.received,
            "errors": meter.errors,
            "seconds": seconds,
            **{
                f"{name}_p{percent}_ms": latency.percentile(percent * 10) * 1000 if latency.count else None
                for name, latency in (("round_trip", meter.round_trips), ("handling", meter.handling))
                for percent in (50, 99)
            },
        }
        for link in links
        for message_type, meter in link.meters.items()
    ]
    return {"rows": rows, "total": len(rows)}
