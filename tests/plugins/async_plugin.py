"""A plug-in with asynchronous and scatter/gather commands, for simulated and real clusters."""

import sys
from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred, fail
from twisted.internet.task import deferLater

from hypercache.errors import CommandError
from hypercache.resp.replies import OK, bulk, bulk_or_nil, bulks, integer
from hypercache.resp.shares import (
    Shares,
    call,
    decode_reply,
    gather_command,
    key_slot,
    owned_slots,
    require_key_access,
    share_query,
)
from hypercache.resp.table import Command, command

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    Steps = Generator[Any, Any, Any]

EVENTS: list[str] = []
"""What the commands have noticed, on all nodes of this process."""

GATES: list[Deferred[Any]] = []
"""The Deferreds that commands wait for."""


def sleep(session: Any, seconds: float) -> Deferred[None]:
    return deferLater(session.server.local.steps.clock, seconds)


def wait_at_gate() -> Steps:
    GATES.append(Deferred(lambda _: EVENTS.append("cancelled")))
    try:
        return (yield GATES[-1])
    except GeneratorExit:
        EVENTS.append("closed")
        raise


@command("t.wait", 1, "readonly", group="t", timeout=8)
def wait(session: Any, args: list[bytes]) -> Steps:
    return bulk((yield from wait_at_gate()))


@command("t.waitkey", 2, "readonly", keys=(1, 1, 1), group="t", timeout=20)
def wait_key(session: Any, args: list[bytes]) -> Steps:
    yield from wait_at_gate()
    return bulk_or_nil(session.resp, session.store.get(args[1]))


@command("t.upper", 2, "readonly", keys=(1, 1, 1), group="t")
def upper(session: Any, args: list[bytes]) -> Steps:
    yield
    return bulk((yield (session.store.get(args[1]) or b"").upper))


@command("t.lateset", 1, "write", group="t")
def late_set(session: Any, args: list[bytes]) -> Steps:
    yield from wait_at_gate()
    return (yield call(session, b"SET", b"late", b"v"))


@command("t.events", 1, group="t")
def events(session: Any, args: list[bytes]) -> bytes:
    return bulks([each.encode() for each in EVENTS])


def _call(session: Any, args: list[bytes]) -> Steps:
    yield
    return (yield call(session, *args[2:]))


# The first argument of these is a key only for T.KEYCALL.
key_call = command("t.keycall", -3, "write", keys=(1, 1, 1), group="t")(_call)
own_call = command("t.call", -3, "write", group="t")(_call)
read_call = command("t.readcall", -3, "readonly", group="t")(_call)
wide_call = command("t.widecall", -3, "write", group="t", cluster_wide=True)(_call)


@command("t.drop", 2, "write", group="t", cluster_wide=True)
def drop(session: Any, args: list[bytes]) -> Steps:
    """Delete the keys with a prefix, on a cache node."""
    assert not session.server.router.relays
    require_key_access(session, [args[1]], write=True)
    yield sleep(session, 0.01)
    keys = decode_reply((yield call(session, b"T.KEYS", args[1])))
    return (yield call(session, b"DEL", *keys)) if keys else integer(0)


def _refuse() -> None:
    raise CommandError("ERR refused")


@command("t.fault", 3, "write", keys=(1, 1, 1), group="t", timeout=0.05)
def fault(session: Any, args: list[bytes]) -> Steps:
    yield
    faults: dict[bytes, Callable[[], Any]] = {
        b"raise": lambda: 1 / 0,
        b"exit": sys.exit,
        b"refuse": _refuse,
        b"thread-exit": lambda: sys.exit,
        b"thread-refuse": lambda: _refuse,
        b"failed": lambda: fail(CommandError("ERR refused")),
        b"yield": lambda: 7,
        b"write": lambda: session.store.put(args[1], b"direct"),
        b"reply": lambda: None,
    }
    while args[2] == b"spin":
        yield
    yield faults[args[2]]()
    return "not a reply"


@share_query("t.keys-share")
def keys_share(session: Any, arguments: list[bytes]) -> Steps:
    """Return the keys with a prefix. The second argument names something to do first."""
    owned, (prefix, action) = owned_slots(session), arguments
    EVENTS.append("share")
    if action == b"gate":
        yield from wait_at_gate()
    elif action == b"tryagain":
        yield sleep(session, 6)
        raise CommandError("TRYAGAIN still indexing")
    elif action == b"large":
        return bulks([b"x" * (20 << 20)])
    elif action == b"call":
        yield call(session, b"GET", prefix)
    elif action == b"exit":
        sys.exit()
    yield
    return bulks([key for key in session.store.keys() if key.startswith(prefix) and (owned is None or owned[key_slot(key)])])  # noqa: SIM118


def _merge(replies: list[bytes]) -> bytes:
    return bulks(sorted(key for reply in replies for key in decode_reply(reply)))


@gather_command("t.keys", -2, "readonly", "Lists the keys with a prefix.", group="t")
def keys(session: Any, args: list[bytes]) -> Shares:
    require_key_access(session, [args[1]])
    return Shares(keys_share, [args[1], b"".join(args[2:])], _merge)


@gather_command("t.rounds", 2, "readonly", group="t")
def rounds(session: Any, args: list[bytes]) -> Shares:
    """Wait between two rounds. The argument says whether they need the same assignment."""
    EVENTS.append("begin")

    def join(replies: list[bytes]) -> Steps:
        if EVENTS.count("begin") == 1:
            yield from wait_at_gate()
        return Shares(keys_share, [b"", b""], lambda _: OK, same_assignment=args[1] == b"same")

    return Shares(keys_share, [b"", b""], join)


COMMANDS = tuple(each for each in list(globals().values()) if isinstance(each, Command))
