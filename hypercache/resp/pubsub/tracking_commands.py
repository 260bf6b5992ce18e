"""The part of the CLIENT family that is about client-side caching: TRACKING CACHING TRACKINGINFO GETREDIR."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import parse_int
from hypercache.resp.replies import OK, bulk, bulks, described, integer, set_of
from hypercache.resp.table import Command, CommandFunction, command

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.resp.session import Session

_FLAGS: Final = "noscript loading stale"
_ANEW: Final = "before disabling tracking for this client, and then re-enabling it with a different mode."


def client_command(
    name: str, arity: int, summary: str, since: str = "2.4.0", flags: str = _FLAGS
) -> Callable[[CommandFunction], Command]:
    """Declare a subcommand of CLIENT."""
    return command(f"client|{name}", arity, flags, summary, group="connection", since=since)


def redirect_of(session: Session) -> int:
    """Return the number of the client that a client's messages go to: 0 for itself, -1 where it tracks nothing."""
    return -1 if session.tracking is None else session.tracking.redirect


@client_command("getredir", 2, "Returns the client ID to which the connection's tracking notifications are redirected.", "6.0.0")
def client_getredir(session: Session, args: list[bytes]) -> bytes:
    """Answer the number of the client that hears of changes, 0 for this one, -1 for none."""
    return integer(redirect_of(session))


@client_command("trackinginfo", 2, "Returns information about server-assisted client-side caching for the connection.", "6.2.0")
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
        flags = [b"on", *(flag for flag, is_so in named if is_so)]
        prefixes = tracking.prefixes
    return described(
        session.resp,
        {
            "flags": set_of(session.resp, [bulk(flag) for flag in flags]),
            "redirect": redirect_of(session),
            "prefixes": bulks(sorted(prefixes)),
        },
    )


@client_command("caching", 3, "Instructs the server whether to track the keys in the next request.", "6.0.0")
def client_caching(session: Session, args: list[bytes]) -> bytes:
    """Say of the next command, or of a whole transaction, whether what it reads is remembered."""
    tracking = session.tracking
    if tracking is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled"
        )
    answer = args[2].lower()
    if answer not in (b"yes", b"no"):
        raise CommandError("ERR syntax error")
    mode = "optin" if answer == b"yes" else "optout"
    if tracking.mode != mode:
        shown = answer.decode().upper()
        raise CommandError(f"ERR CLIENT CACHING {shown} is only valid when tracking is enabled in {mode.upper()} mode.")
    tracking.caching = True
    return OK


@client_command("tracking", -3, "Controls server-assisted client-side caching for the connection.", "6.0.0")
def client_tracking(session: Session, args: list[bytes]) -> bytes:
    """Have this client told when what it reads changes, or when any key does that begins as it says."""
    options, prefixes, target = _options(session, args)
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
    tracking = session.server.trackers.start(session, prefixes)
    tracking.mode, tracking.noloop = mode, b"NOLOOP" in options
    tracking.target, tracking.broken = target, False
    tracking.redirect = 0 if target is None else target.client_id
    return OK


def _options(session: Session, args: list[bytes]) -> tuple[set[bytes], list[bytes], Session | None]:
    """Return what CLIENT TRACKING is given: options in capitals, prefixes, and who is told in the client's place."""
    options: set[bytes] = set()
    prefixes: list[bytes] = []
    target: Session | None = None
    at = 3
    while at < len(args):
        option = args[at].upper()
        if option in (b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP"):
            options.add(option)
        elif at + 1 < len(args) and option == b"PREFIX":
            at += 1
            prefixes.append(args[at])
        elif at + 1 < len(args) and option == b"REDIRECT":
            at += 1
            if target is not None:
                raise CommandError("ERR A client can only redirect to a single other client")
            number = parse_int(args[at])
            if number:
                target = next((each.session for each in session.server.clients if each.session.client_id == number), None)
                if target is None:
                    raise CommandError("ERR The client ID you want redirect to does not exist")
        else:
            raise CommandError("ERR syntax error")
        at += 1
    return options, prefixes, target


def _mode(session: Session, options: set[bytes], prefixes: list[bytes]) -> str:
    """Return the tracking mode that options ask for. Raises CommandError if they conflict with each other or the present mode."""
    tracking = session.tracking
    if prefixes and b"BCAST" not in options:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if tracking is not None and (tracking.mode == "bcast") != (b"BCAST" in options):
        raise CommandError(f"ERR You can't switch BCAST mode on/off {_ANEW}")
    chosen = options & {b"OPTIN", b"OPTOUT"}
    if b"BCAST" in options:
        if chosen:
            raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
        return "bcast"
    if len(chosen) > 1:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    mode = chosen.pop().decode().lower() if chosen else ""
    if tracking is not None and {mode, tracking.mode} == {"optin", "optout"}:
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {_ANEW}")
    return mode


def _check_prefixes(session: Session, prefixes: list[bytes]) -> None:
    """Refuse prefixes that would have a client told twice of one key."""
    held = () if session.tracking is None else session.tracking.prefixes
    for place, prefix in enumerate(prefixes):
        for others, which in ((held, "an existing"), (prefixes[place + 1 :], "another provided")):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    one, two = (each.decode("utf-8", "surrogateescape") for each in (prefix, other))
                    raise CommandError(
                        f"ERR Prefix '{one}' overlaps with {which} prefix '{two}'. Prefixes for a single client must not overlap."
                    )
