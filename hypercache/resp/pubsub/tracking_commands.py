"""CLIENT subcommands for client-side caching: TRACKING, CACHING, TRACKINGINFO and GETREDIR."""

from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.execution.confirmation import confirmed
from hypercache.resp.replies import OK, bulk, bulks, described, integer, set_of
from hypercache.resp.table import Command, CommandFunction, command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.session import Session

NO_TARGET: Final = "ERR The client ID you want redirect to does not exist"
_FLAGS: Final = "noscript loading stale"
_MODE_SWITCH_HINT: Final = "before disabling tracking for this client, and then re-enabling it with a different mode."


def client_command(
    name: str, arity: int, summary: str, since: str = "2.4.0", flags: str = _FLAGS, **more: Any
) -> Callable[[CommandFunction], Command]:
    """Declare a subcommand of CLIENT."""
    return command(f"client|{name}", arity, flags, summary, group="connection", since=since, **more)


def redirect_of(session: Session) -> int:
    """Return the client ID of the redirect target, 0 if there is none, or -1 if tracking is off."""
    return -1 if session.tracking is None else session.tracking.redirect


@client_command(
    "getredir",
    2,
    "Returns the client ID to which the connection's tracking notifications are redirected.",
    "6.0.0",
    direct="quiet",
    complexity="O(1)",
)
def client_getredir(session: Session, args: list[bytes]) -> bytes:
    """Reply with the client ID of the redirect target, 0 if there is none, or -1 if tracking is off."""
    return integer(redirect_of(session))


@client_command(
    "trackinginfo",
    2,
    "Returns information about server-assisted client-side caching for the connection.",
    "6.2.0",
    direct="quiet",
    complexity="O(N) for N prefixes",
)
def client_trackinginfo(session: Session, args: list[bytes]) -> bytes:
    tracking = session.tracking
    flags = [b"off"]
    prefixes: Iterable[bytes] = ()
    if tracking is not None:
        named = (
            (tracking.mode.encode(), bool(tracking.mode)),
            (b"caching-yes" if tracking.mode == "optin" else b"caching-no", tracking.caching),
            (b"noloop", tracking.noloop),
            (b"broken_redirect", tracking.broken),
        )
        flags = [b"on", *(flag for flag, enabled in named if enabled)]
        prefixes = tracking.prefixes
    return described(
        session.resp,
        {
            "flags": set_of(session.resp, [bulk(flag) for flag in flags]),
            "redirect": redirect_of(session),
            "prefixes": bulks(sorted(prefixes)),
        },
    )


@client_command(
    "caching",
    3,
    "Instructs the server whether to track the keys in the next request.",
    "6.0.0",
    syntax="mode=(YES|NO)",
    complexity="O(1)",
)
def client_caching(session: Session, args: list[bytes]) -> bytes:
    """Set whether the reads of the next command or transaction are tracked."""
    tracking = session.tracking
    if tracking is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        )
    choice = args[2].lower()
    if choice not in (b"yes", b"no"):
        raise CommandError("ERR syntax error")
    mode = "optin" if choice == b"yes" else "optout"
    if tracking.mode != mode:
        label = choice.decode().upper()
        raise CommandError(f"ERR CLIENT CACHING {label} is only valid when tracking is enabled in {mode.upper()} mode.")
    tracking.caching = True
    return OK


@client_command(
    "tracking",
    -3,
    "Controls server-assisted client-side caching for the connection.",
    "6.0.0",
    syntax="status=(ON|OFF) [REDIRECT:#client-id] [PREFIX:prefix++] [BCAST] [OPTIN] [OPTOUT] [NOLOOP]",
    complexity="O(N log N) for N prefixes",
)
def client_tracking(session: Session, args: list[bytes]) -> bytes | None:
    """Enable or disable invalidation messages for the keys that the client reads, or for key prefixes."""
    options, prefixes, redirect, target = parse_tracking(session, args)
    switch = args[2].lower()
    if switch == b"off":
        session.server.trackers.stop(session)
        return OK
    if switch != b"on":
        raise CommandError("ERR syntax error")
    mode = _mode(session, options, prefixes)
    if mode == "bcast":
        _check_prefixes(session, prefixes)
        if not prefixes and not (session.tracking is not None and b"" in session.tracking.prefixes):
            prefixes = [b""]
    is_first = not session.server.trackers
    tracking = session.server.trackers.start(session, prefixes)
    tracking.mode, tracking.noloop = mode, b"NOLOOP" in options
    tracking.target, tracking.redirect, tracking.broken = target, redirect, False
    # Every node must know that this one has tracking clients, and their prefixes. In the other modes, each read registers its keys.
    return confirmed(session, OK) if prefixes or is_first else OK


def parse_tracking(session: Session, args: list[bytes]) -> tuple[set[bytes], list[bytes], int, Session | None]:
    """Parse CLIENT TRACKING. Raises CommandError.

    Returns the upper-case options, the prefixes, the id of the redirect target or 0, and that target unless another member has it.
    """
    options: set[bytes] = set()
    prefixes: list[bytes] = []
    target: Session | None = None
    number, i = 0, 3
    while i < len(args):
        option = args[i].upper()
        if option in (b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP"):
            options.add(option)
        elif i + 1 < len(args) and option == b"PREFIX":
            i += 1
            prefixes.append(args[i])
        elif i + 1 < len(args) and option == b"REDIRECT":
            i += 1
            if number:
                raise CommandError("ERR A client can only redirect to a single other client")
            number, remote = parse_int(args[i]), session.server.trackers.remote
            if number and (remote is None or not remote.is_remote(number)):
                target = next((each.session for each in session.server.clients if each.session.client_id == number), None)
                if target is None:
                    raise CommandError(NO_TARGET)
        else:
            raise CommandError("ERR syntax error")
        i += 1
    return options, prefixes, number, target


def _mode(session: Session, options: set[bytes], prefixes: list[bytes]) -> str:
    """Return the requested tracking mode. Raises CommandError if the options conflict with each other or the current mode."""
    tracking = session.tracking
    if prefixes and b"BCAST" not in options:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if tracking is not None and (tracking.mode == "bcast") != (b"BCAST" in options):
        raise CommandError(f"ERR You can't switch BCAST mode on/off {_MODE_SWITCH_HINT}")
    chosen = options & {b"OPTIN", b"OPTOUT"}
    if b"BCAST" in options:
        if chosen:
            raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
        return "bcast"
    if len(chosen) > 1:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    mode = chosen.pop().decode().lower() if chosen else ""
    if tracking is not None and {mode, tracking.mode} == {"optin", "optout"}:
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {_MODE_SWITCH_HINT}")
    return mode


def _check_prefixes(session: Session, prefixes: list[bytes]) -> None:
    """Reject overlapping prefixes, which would invalidate a key twice."""
    existing = () if session.tracking is None else session.tracking.prefixes
    # In sorted order, a prefix is followed by all that start with it. Existing prefixes get the position after the new ones.
    last = len(prefixes)
    ordered = sorted([*((prefix, i) for i, prefix in enumerate(prefixes)), *((prefix, last) for prefix in existing)])
    shortest = None
    for each in ordered:
        if shortest is None or not each[0].startswith(shortest[0]):
            shortest = each
        elif min(shortest[1], each[1]) < last:
            one, two = (prefix.decode("utf-8", "surrogateescape") for prefix, _ in sorted((shortest, each), key=itemgetter(1)))
            which = "an existing" if last in (shortest[1], each[1]) else "another provided"
            raise CommandError(
                f"ERR Prefix '{one}' overlaps with {which} prefix '{two}'. Prefixes for a single client must not overlap."
            )
