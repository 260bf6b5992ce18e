"""What is kept on disk: SAVE BGSAVE BGREWRITEAOF LASTSAVE SHUTDOWN."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR
from hypercache.resp.replies import OK, error, integer, simple
from hypercache.resp.table import command

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.session import Session

_GROUP: Final = "server"
_ADMIN: Final = "admin noscript"
_RUNNING: Final = "ERR Background save already in progress"


class Saving(Protocol):
    """What a node keeps of its own stores; `hypercache.roles.wiring.persistence.LocalPersistence` is the one."""

    @property
    def mode(self) -> str:
        """How it keeps them: ``none``, ``snapshot``, ``log`` or ``storage``."""

    @property
    def saving(self) -> bool:
        """Whether a snapshot is being made."""

    @property
    def fault(self) -> str:
        """Why no snapshot can be begun now; empty where nothing speaks against it."""

    @property
    def last_save_ms(self) -> int:
        """When the last snapshot was begun, or else the node was started, Unix milliseconds."""

    def save(self, told: Callable[[str | None], None] | None = None, *, hurried: bool = False) -> None:
        """Make a snapshot, after any that is under way. ``told`` gets None or the error. ``hurried`` makes it without pauses."""

    def shutdown(self, save: bool | None) -> None:
        """Stop the node; ``save`` says whether a snapshot is made before, None that the settings say it."""


def _saving(session: Session, *modes: str) -> Saving:
    """Return what keeps the stores, where it does so in one of these ways. Raises CommandError where it does not."""
    saving = session.server.saving
    if saving is None or saving.mode not in modes:
        mode = "none" if saving is None else saving.mode
        raise CommandError(f'ERR this node makes none: persistence.mode = "{mode}"; it takes {" or ".join(modes)}')
    return saving


def _able(session: Session, *modes: str) -> Saving:
    """Return what makes a snapshot. Raises CommandError where nothing does so in one of these ways, or it cannot now."""
    saving = _saving(session, *modes)
    if saving.fault:
        raise CommandError(f"ERR {saving.fault}")
    return saving


_command = partial(command, group=_GROUP)


@_command("save", 1, _ADMIN, "Synchronously saves the stores to disk.")
def save(session: Session, args: list[bytes]) -> None:
    """Make a snapshot, and answer when it is made; others are served meanwhile."""
    saving = _able(session, "snapshot", "log")
    if saving.saving:
        raise CommandError(_RUNNING)

    def start(reply: Callable[[bytes], None]) -> None:
        saving.save(lambda fault: reply(OK if fault is None else error(f"ERR {fault}")), hurried=True)

    session.later = start


@_command("bgsave", -1, _ADMIN, "Asynchronously saves the stores to disk.")
def bgsave(session: Session, args: list[bytes]) -> bytes:
    """Begin a snapshot: ``BGSAVE [SCHEDULE]``."""
    if len(args) > 2 or (len(args) == 2 and args[1].upper() != b"SCHEDULE"):
        raise CommandError(SYNTAX_ERROR)
    saving = _able(session, "snapshot", "log")
    running = saving.saving
    if running and len(args) == 1:
        raise CommandError(_RUNNING)
    saving.save()
    return simple(b"Background saving scheduled" if running else b"Background saving started")


@_command("bgrewriteaof", 1, _ADMIN, "Asynchronously replaces the log by a snapshot.")
def bgrewriteaof(session: Session, args: list[bytes]) -> bytes:
    """Begin to put a snapshot in the place of the log."""
    saving = _able(session, "log")
    running = saving.saving
    saving.save()
    return simple(
        b"Background append only file rewriting scheduled" if running else b"Background append only file rewriting started"
    )


@_command("lastsave", 1, "loading stale fast", "Returns the Unix time of the last successful save.", belongs="admin dangerous")
def lastsave(session: Session, args: list[bytes]) -> bytes:
    """Answer when the last snapshot was made, in Unix seconds."""
    saving = session.server.saving
    return integer((session.server.started_ms if saving is None else saving.last_save_ms) // 1000)


@_command("shutdown", -1, "admin noscript loading stale no_multi allow_busy", "Saves the stores to disk and stops the node.")
def shutdown(session: Session, args: list[bytes]) -> bytes:
    """Stop the node: ``SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE]``; there is no reply but an error."""
    options = [arg.upper() for arg in args[1:]]
    if not set(options) <= {b"NOSAVE", b"SAVE", b"NOW", b"FORCE"} or {b"NOSAVE", b"SAVE"} <= set(options):
        raise CommandError(SYNTAX_ERROR)
    saving = session.server.saving
    if saving is None:
        raise CommandError("ERR this node is stopped by its process alone")
    if b"SAVE" in options:
        saving = _saving(session, "snapshot", "log")
    saving.shutdown(True if b"SAVE" in options else False if b"NOSAVE" in options else None)
    session.closing = True
    return b""
