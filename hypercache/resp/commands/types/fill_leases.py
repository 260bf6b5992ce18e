"""Commands for fill leases (`hypercache.store.fill_leases`), which prevent cache stampedes and outdated fills."""

from functools import partial
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.limits import FILL_LEASE_MAX_SECONDS
from hypercache.resp.arguments import parse_int
from hypercache.resp.commands.types.strings import read
from hypercache.resp.execution.fill_lease_issuer import issuer_for
from hypercache.resp.execution.remote_blocking import FILL
from hypercache.resp.replies import NIL2, NIL3, ONE, ZERO, array, bulk, bulk_or_nil
from hypercache.resp.reply_scanner import elements, text_of
from hypercache.resp.table import Blocks, Needs, command

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session
    from hypercache.resp.table import Undo

_HIT: Final = bulk(b"hit")
_MISS: Final = bulk(b"miss")
_STALE: Final = bulk(b"stale")
_LEASED_TO_ANOTHER: Final = frozenset(array((_MISS, nil, nil)) for nil in (NIL2, NIL3))
_LEASE_MAX_MS: Final = int(FILL_LEASE_MAX_SECONDS * 1000)

_command = partial(command, group="string", keys=(1, 1, 1), since="7.0.0", complexity="O(1)")


def _parse_fetch(request: Sequence[bytes]) -> tuple[int, int, int | None]:
    """Return the lease time, the stale time and the time to block, in milliseconds. Raises CommandError."""
    lease_ms = parse_int(request[2])
    if not 0 < lease_ms <= _LEASE_MAX_MS:
        raise CommandError(f"ERR the lease time must be between 1 and {_LEASE_MAX_MS} milliseconds")
    options: dict[bytes, int] = {}
    for i in range(3, len(request), 2):
        name = request[i].upper()
        if name not in (b"STALE", b"BLOCK") or name in options or i + 1 == len(request):
            raise CommandError("ERR syntax error")
        options[name] = parse_int(request[i + 1])
        if options[name] < 0:
            raise CommandError(f"ERR {name.decode()} must not be negative")
    return lease_ms, options.get(b"STALE", 0), options.get(b"BLOCK")


def _block_seconds(request: Sequence[bytes]) -> float | None:
    try:
        block_ms = _parse_fetch(request)[2]
    except CommandError:
        return None
    return None if block_ms is None else block_ms / 1000


def _undo_fetch(_store: StoreLike, request: list[bytes], reply: bytes) -> Undo:
    """Release the lease, if the reply has one."""
    token = elements(reply)[2]
    return [] if token in (NIL2, NIL3) else [[b"HYPERCACHE.RELEASE", request[1], text_of(token)]], []


@_command(
    "hypercache.fetch",
    -3,
    "write fast idempotent",
    "Returns the string value of a key, and a fill lease for the first client that finds it missing or stale.",
    blocks=Blocks(
        FILL, _block_seconds, shared=True, optional=True, empty_replies=_LEASED_TO_ANOTHER, group=lambda _: FILL, undo=_undo_fetch
    ),
    syntax="&key #lease-milliseconds [STALE:#stale-milliseconds] [BLOCK:#block-milliseconds]",
    tips="nondeterministic_output",
)
def fetch(session: Session, args: list[bytes]) -> bytes:
    """Reply with the state, the value and the token: ``HYPERCACHE.FETCH key lease-ms [STALE ms] [BLOCK ms]``.

    It counts as a write, so that only the primary runs it and no cache repeats its reply.
    """
    lease_ms, stale_ms, _ = _parse_fetch(args)
    issuer, store, key = issuer_for(session), session.store, args[1]
    value = read(session, key)
    deadline = store.deadline(key) if stale_ms and value is not None else 0
    if value is None:
        state, token = _MISS, issuer.acquire(store, key, lease_ms / 1000, required=True)
    elif deadline and deadline - store.now_ms <= stale_ms:
        issuer.stale_hits += 1
        state, token = _STALE, issuer.acquire(store, key, lease_ms / 1000, required=False)
    else:
        state, token = _HIT, None
    return array((state, bulk_or_nil(session.resp, value), bulk_or_nil(session.resp, token)))


@_command(
    "hypercache.release",
    3,
    "write fast idempotent",
    "Ends a fill lease without storing a value.",
    access="RW update",
    needs=Needs.KEY,
    syntax="&key token",
)
def release(session: Session, args: list[bytes]) -> bytes:
    """Reply with 1 if the token was that of the key's lease, otherwise with 0."""
    return ONE if issuer_for(session).release(session.store, args[1], args[2]) else ZERO
