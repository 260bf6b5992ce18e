"""Internal commands that notify other nodes of Sentinel clients (`hypercache.resp.sentinel`). Clients cannot call them."""

from typing import TYPE_CHECKING

from hypercache.resp.replies import OK
from hypercache.resp.table import command

if TYPE_CHECKING:
    from hypercache.resp.session import Session


@command(
    "hypercache.referral", 3, "loading stale idempotent", "Records that a client was given a store's replicas.", group="server"
)
def referral(session: Session, args: list[bytes]) -> bytes:
    """Record a referral: ``host store``."""
    host, store = (each.decode(errors="replace") for each in args[1:])
    session.server.sentinel.refer(host, store, session.keyspace.now_ms)
    return OK


@command("hypercache.masternames", -2, "loading stale idempotent", "Records master names that clients use.", group="server")
def master_names(session: Session, args: list[bytes]) -> bytes:
    """Record names: ``name [name …]``."""
    for name in args[1:]:
        session.server.sentinel.learn(name.decode(errors="replace"))
    return OK


@command("hypercache.writer", 2, "loading stale idempotent", "Records that a standby has refused a host's write.", group="server")
def writer(session: Session, args: list[bytes]) -> bytes:
    """Record a writer: ``host``."""
    session.server.sentinel.learn_writer(args[1].decode(errors="replace"))
    return OK
