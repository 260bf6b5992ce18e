"""Finds out whether a server accepts PSYNC, without making it take a snapshot."""

from typing import TYPE_CHECKING, Final

from hypercache.transfer.connection import Connection, ConnectionLostError, pack
from hypercache.transfer.retry import TEMPORARY

if TYPE_CHECKING:
    from hypercache.transfer.connection import Server

_REPLY_MAX_BYTES: Final = 1024
_ACCEPTED: Final = ("ERR PSYNC FAILOVER", "ERR wrong number of arguments", "ERR value is not an integer", *TEMPORARY)


def psync_refusal(server: Server) -> str:
    """Return a sentence that says how a server refuses PSYNC; empty if it does not, or if only a real request can show that."""
    with Connection(server) as connection:
        # A server that runs the command rejects these arguments: FAILOVER is valid only with a replica's own replication id.
        connection.end_renewal()
        connection.send(pack("PSYNC", "?", "none", "FAILOVER"))
        try:
            reply = connection.receive(_REPLY_MAX_BYTES).decode(errors="replace").partition("\r")[0]
        except ConnectionLostError:
            reply = "-it closed the connection"
    if not reply.startswith("-") or reply[1:].startswith(_ACCEPTED):
        return ""
    return f"{connection.name} refused PSYNC ({reply[1:].partition(', with args')[0]})"
