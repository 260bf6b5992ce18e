"""Combines the reply of a command with the replies that other processes give to it.

The commands of a transaction cannot wait. There a placeholder stands for such a reply, and EXEC waits until it has them all.
"""

from functools import partial
from typing import TYPE_CHECKING

from hypercache.resp.replies import array, error, integer
from hypercache.resp.reply_scanner import elements, text_of

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from hypercache.resp.session import Session
    from hypercache.resp.table import CommandFunction, CommandTable

    Join = Callable[[Session, list[bytes], list[bytes]], bytes]
    """Takes the session, the request and the replies, of which the first is that of the caller's process."""

    Send = Callable[[Callable[[list[bytes], str], None]], None]
    """Sends a request. The callback gets the replies, and why they are incomplete; that text is empty if they are not."""


class LateReplies:
    """The replies that the running transaction waits for (`Session.late_replies`)."""

    def __init__(self) -> None:
        self._replies: dict[bytes, bytes] = {}  # by placeholder
        self._pending_count = 0
        self._on_complete: Callable[[], None] = lambda: None

    @property
    def is_empty(self) -> bool:
        """Whether no reply has a placeholder."""
        return not self._replies

    def add(self, start: Callable[[Callable[[bytes], None]], None]) -> bytes:
        """Start a command's wait, and return its placeholder."""
        placeholder = b"+\0%d\r\n" % len(self._replies)
        self._replies[placeholder] = b""
        self._pending_count += 1
        start(partial(self._arrived, placeholder))
        return placeholder

    def _arrived(self, placeholder: bytes, reply: bytes) -> None:
        self._replies[placeholder] = reply
        self._pending_count -= 1
        if not self._pending_count:
            self._on_complete()

    def complete(self, reply: bytes, done: Callable[[bytes], None]) -> None:
        """Call ``done`` with the reply to EXEC, once its placeholders are replaced."""
        if self._pending_count:
            self._on_complete = partial(self.complete, reply, done)
        elif self._replies and reply.startswith(b"*"):
            done(array([self._replies.get(each, each) for each in elements(reply)]))
        else:
            done(reply)


class _Extended:
    """The function of a command that may use `gather`."""

    def __init__(self, wrapper: Callable[..., bytes | None], local: CommandFunction) -> None:
        self._wrapper = wrapper
        self._local = local

    def __call__(self, session: Session, args: list[bytes]) -> bytes | None:
        # The requests of other members and of the dashboard have no client id. They concern this process alone.
        return self._wrapper(self._local, session, args) if session.client_id else self._local(session, args)


def extend(table: CommandTable, wrappers: Mapping[bytes, Callable[..., bytes | None]]) -> None:
    """Wrap built-in commands, by name. A wrapper takes the command's own function before the session and the request."""
    for name, wrapper in wrappers.items():
        entry = table.named(name)
        if entry is not None and not isinstance(entry.function, _Extended):
            entry.function, entry.direct = _Extended(wrapper, entry.function), ""


def gather(join: Join, send: Send, session: Session, args: list[bytes], own: bytes | None) -> bytes | None:
    """Send a request to other processes, and return what the command must return. It fails if a reply is missing."""
    assert own is not None, "these commands do not defer their own replies"
    is_top_level = session.current_request is args
    if not is_top_level and session.late_replies is None:
        # A plug-in has called the command.
        send(lambda *_: None)
        return own
    # A client that has killed itself still gets its reply.
    closes, session.closing = session.closing, False

    def gathered(done: Callable[[bytes], None], replies: list[bytes], failure: str) -> None:
        if closes and (client := session.server.clients.get(session.client_id)) is not None:
            client.finish()
        done(error(f"ERR {failure}") if failure else join(session, args, [own, *replies]))

    def start(done: Callable[[bytes], None]) -> None:
        send(partial(gathered, done))

    if session.late_replies is not None:
        return session.late_replies.add(start)
    session.later = start
    return None


def with_late_replies(local: CommandFunction, session: Session, args: list[bytes]) -> bytes | None:
    """Run EXEC by ``local``, and replace the placeholders in its reply."""
    transaction = session.transaction
    if transaction is None or not any(type(entry.function) is _Extended for entry, _ in transaction.queued):
        return local(session, args)
    late = session.late_replies = LateReplies()

    def ran(reply: bytes, done: Callable[[bytes], None]) -> None:
        session.late_replies = None
        late.complete(reply, done)

    try:
        reply = local(session, args)
    except Exception:
        session.late_replies = None
        raise
    if reply is None:
        run = session.later
        assert run is not None, "a command without a reply must defer it"
        session.later = lambda done: run(partial(ran, done=done))
        return None
    if late.is_empty:
        session.late_replies = None
        return reply
    session.later = partial(ran, reply)
    return None


def first(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    """Return the reply of the caller's process."""
    return replies[0]


def summed(session: Session, args: list[bytes], replies: list[bytes]) -> bytes:
    """Return the sum of integer replies."""
    return integer(sum(int(each[1:]) for each in successful(replies)))


def successful(replies: list[bytes]) -> list[bytes]:
    """Drop the errors. A process refuses a valid filter only if it lacks the user or database, which then has no clients there."""
    return [each for each in replies if not each.startswith(b"-")]


def text(reply: bytes) -> str:
    """Return the text of a bulk or verbatim string."""
    data = reply.partition(b"\r\n")[2][len(b"txt:") : -2] if reply.startswith(b"=") else text_of(reply)
    return data.decode("utf-8", "surrogateescape")
