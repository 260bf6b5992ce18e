"""Forwards the asynchronous commands of plug-ins so that they can be cancelled on the node that runs them.

The sender wraps each in ``hypercache.async token command argument …``. If its client disconnects or times out, it sends
``hypercache.cancel token``. That is best effort: the command's own timeout ends it otherwise.
"""

from contextlib import suppress
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import RequestError
from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.resp.client_writes import OTHERS
from hypercache.resp.execution.nested_request import NestedRequest, nested_session
from hypercache.resp.execution.run_as import AS_ASYNC
from hypercache.resp.replies import OK, bulks, error
from hypercache.resp.table import Command, command
from hypercache.wire import messages as wire

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.session import Session
    from hypercache.resp.table import CommandTable

LACKS_PLUGIN: Final = error("ERR a node lacks the plug-in of this command; install it on all cache nodes")
"""The reply to an asynchronous command, or a share query, that its receiver does not know."""

_RUN: Final = b"hypercache.async"
_CANCEL: Final = b"hypercache.cancel"
_CANCELLED: Final = error("ERR the command was cancelled")
_tokens: Final = count(1)


class CancellableRequest:
    """One attempt to run an asynchronous command on another node."""

    def __init__(self, session: Session, entry: Command, request: list[bytes]) -> None:
        self._session = session
        self._token = b"%d" % next(_tokens)
        self._forget: Callable[[], object] = bool
        self.request = [_RUN, self._token, *request]
        if "write" in entry.flags:
            # It may call writes on any node, which a later WAIT must query.
            session.writes.may_have_written(OTHERS)

    def sent(self, link: PeerLink) -> None:
        """Cancel the command if the session closes before `answered`."""
        steps = self._session.server.local.steps
        if steps is not None:
            self._forget = steps.on_cancel(self._session, partial(self._cancel, link))

    def answered(self) -> None:
        """Stop watching the session."""
        self._forget()
        self._forget = bool  # it refers to this request

    def _cancel(self, link: PeerLink) -> None:
        message = wire.Command(2, 0, self._session.store.name, bulks([_CANCEL, self._token]))
        with suppress(RequestError):
            link.ask(message, lambda *_: None, timeout=FORWARD_TIMEOUT_SECONDS)


class CancellableCommands:
    """Runs the asynchronous commands that other nodes have sent. ``table`` returns the commands that nodes may send."""

    def __init__(self, table: Callable[[], CommandTable]) -> None:
        self._table = table
        # By link and token, the function that cancels each running command. `FORWARDS_MAX_COUNT` limits those of a sender.
        self._running: dict[Any, dict[bytes, Callable[[], None]]] = {}
        declare = partial(command, group="server", between_nodes=True)
        self.commands = (
            declare(_RUN.decode(), -3, "", "Runs an asynchronous command.", answers_later=True)(self._run),
            declare(_CANCEL.decode(), 2, "allow_busy", "Cancels an asynchronous command.")(self._cancel),
        )

    def _run(self, session: Session, args: list[bytes]) -> bytes | None:
        nested, request = nested_session(session, session.store), args[2:]
        if request[0] == AS_ASYNC and len(request) > 3:
            nested.account, request = session.server.users.remote_account(request[1], request[2]), request[3:]
        if self._table().resolve(request) is None:
            return LACKS_PLUGIN
        nested.forwarded, nested.origin_link = True, session.origin_link
        nested.readonly, nested.tracking = session.readonly, session.tracking
        session.later = partial(self._start, nested, args[1], request)
        return None

    def _start(self, session: Session, token: bytes, request: list[bytes], done: Callable[[bytes], None]) -> None:
        link: Any = session.origin_link
        is_new = link not in self._running
        running = self._running.setdefault(link, {})

        def finish(reply: bytes) -> None:
            running.pop(token, None)
            done(reply)

        def cancel() -> None:
            session.tracking = None  # it belongs to the link, and outlasts this session
            nested.cancel()
            finish(_CANCELLED)

        nested = NestedRequest(session, self._table(), finish)
        running[token] = cancel
        nested.start(request)
        if is_new and link is not None:
            link.when_lost().addCallback(self._link_lost, link)

    def _cancel(self, session: Session, args: list[bytes]) -> bytes:
        cancel = self._running.get(session.origin_link, {}).get(args[1])
        if cancel is not None:
            cancel()
        return OK

    def _link_lost(self, _: None, link: PeerLink) -> None:
        running = self._running.pop(link)
        while running:
            running.popitem()[1]()
