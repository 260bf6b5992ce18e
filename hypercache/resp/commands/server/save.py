"""Persistence commands: SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE and SHUTDOWN."""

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
LOADING: Final = "LOADING HyperCache is reading its stores from the disk"


class Persistence(Protocol):
    """A node's local persistence, implemented by `hypercache.roles.wiring.persistence.LocalPersistence`."""

    @property
    def mode(self) -> str:
        """The persistence mode: ``none``, ``snapshot``, ``log`` or ``storage``."""

    @property
    def saving(self) -> bool:
        """Whether a snapshot is in progress."""

    @property
    def fault(self) -> str:
        """The reason why a snapshot cannot start now, such as `LOADING`, or ""."""

    @property
    def last_save_ms(self) -> int:
        """Start time of the last snapshot, or else of the node, in Unix milliseconds."""

    def save(self, done: Callable[[str | None], None] | None = None, *, hurried: bool = False) -> None:
        """Write a snapshot after any in progress. The callback receives None or the error. ``hurried`` disables throttling."""

    def sync(self, done: Callable[[bool], None]) -> None:
        """Make all changes so far durable. ``done`` gets False if there is no log, or the disk is full."""

    def shutdown(self, save: bool | None) -> None:
        """Stop the node. ``save`` says whether to write a snapshot first; None follows the settings."""


def _saving(session: Session, *modes: str) -> Persistence:
    """Return the node's persistence. Raises CommandError unless its mode is one of ``modes``."""
    saving = session.server.local.saving
    if saving is None or saving.mode not in modes:
        mode = "none" if saving is None else saving.mode
        raise CommandError(f'ERR not available with persistence.mode = "{mode}"; it requires {" or ".join(modes)}')
    return saving


def _ready_to_save(session: Session, *modes: str) -> Persistence:
    """Like `_saving`, but also raises CommandError if a snapshot cannot start now."""
    saving = _saving(session, *modes)
    if saving.fault:
        raise CommandError(LOADING if saving.fault == LOADING else f"ERR {saving.fault}")
    return saving


_command = partial(command, group=_GROUP)


@_command(
    "save",
    1,
    f"{_ADMIN} no_multi",
    "Synchronously saves the stores to disk.",
    complexity="O(N) for N keys, in steps between other commands",
)
def save(session: Session, args: list[bytes]) -> None:
    """Write a snapshot and reply when it is complete. Other clients are served meanwhile."""
    saving = _ready_to_save(session, "snapshot", "log")
    if saving.saving:
        raise CommandError(_RUNNING)

    def start(reply: Callable[[bytes], None]) -> None:
        saving.save(lambda failure: reply(OK if failure is None else error(f"ERR {failure}")), hurried=True)

    session.later = start


@_command(
    "bgsave",
    -1,
    _ADMIN,
    "Asynchronously saves the stores to disk.",
    syntax="[SCHEDULE]",
    complexity="O(1); the snapshot takes O(N) for N keys, in the background",
)
def bgsave(session: Session, args: list[bytes]) -> bytes:
    """Start a snapshot: ``BGSAVE [SCHEDULE]``."""
    if len(args) > 2 or (len(args) == 2 and args[1].upper() != b"SCHEDULE"):
        raise CommandError(SYNTAX_ERROR)
    saving = _ready_to_save(session, "snapshot", "log")
    running = saving.saving
    if running and len(args) == 1:
        raise CommandError(_RUNNING)
    saving.save()
    return simple(b"Background saving scheduled" if running else b"Background saving started")


@_command(
    "bgrewriteaof",
    1,
    _ADMIN,
    "Asynchronously replaces the log by a snapshot.",
    complexity="O(1); the snapshot takes O(N) for N keys, in the background",
)
def bgrewriteaof(session: Session, args: list[bytes]) -> bytes:
    """Start a snapshot that replaces the log."""
    saving = _ready_to_save(session, "log")
    running = saving.saving
    saving.save()
    return simple(
        b"Background append only file rewriting scheduled" if running else b"Background append only file rewriting started"
    )


@_command(
    "lastsave",
    1,
    "loading stale fast",
    "Returns the Unix time of the last successful save.",
    belongs="admin dangerous",
    tips="nondeterministic_output",
    direct="quiet",
    complexity="O(1)",
)
def lastsave(session: Session, args: list[bytes]) -> bytes:
    """Reply with the time of the last snapshot in Unix seconds."""
    saving = session.server.local.saving
    return integer((session.server.process.started_ms if saving is None else saving.last_save_ms) // 1000)


@_command(
    "shutdown",
    -1,
    "admin noscript loading stale no_multi allow_busy",
    "Saves the stores to disk and stops the node.",
    syntax="[nosave_save=(NOSAVE|SAVE)] [NOW] [FORCE] [ABORT]",
    complexity="O(N) for N keys, in steps between other commands",
)
def shutdown(session: Session, args: list[bytes]) -> bytes:
    """Stop the node: ``SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE]``. Replies only on error."""
    options = [arg.upper() for arg in args[1:]]
    if not set(options) <= {b"NOSAVE", b"SAVE", b"NOW", b"FORCE"} or {b"NOSAVE", b"SAVE"} <= set(options):
        raise CommandError(SYNTAX_ERROR)
    saving = session.server.local.saving
    if saving is None:
        raise CommandError("ERR this node can only be stopped by its host process")
    if b"SAVE" in options:
        saving = _saving(session, "snapshot", "log")
    saving.shutdown(True if b"SAVE" in options else False if b"NOSAVE" in options else None)
    session.closing = True
    return b""
