"""The private attributes of Twisted that the event loop and the TLS transport use."""

from typing import TYPE_CHECKING, Final

from twisted.internet import tcp, unix
from twisted.protocols.tls import TLSMemoryBIOProtocol

from hypercache.errors import ConfigurationError
from twisted import __version__ as twisted_version

if TYPE_CHECKING:
    from collections.abc import Collection

    from hypercache.net.reactor.interfaces import IReactor

_TLS_ATTRIBUTES: Final = (
    "_aborted",
    "_bufferedWrite",
    "_checkHandshakeStatus",
    "_flushReceiveBIO",
    "_flushSendBIO",
    "_handshakeDone",
    "_lostTLSConnection",
    "_reason",
    "_shutdownTLS",
    "_tlsShutdownFinished",
    "_unbufferPendingWrites",
    "_write",
)
_SELF_CONTAINED_REACTORS: Final = tuple(f"twisted.internet.{name}reactor" for name in ("epoll", "poll", "select"))
"""Modules of the reactors that know all their sockets and timers. One that runs on asyncio or GLib does not."""


def internal_readers(reactor: IReactor) -> Collection[object] | None:
    """Return the live collection of a reactor's own readers; None if it is not known whether the reactor has other work."""
    if type(reactor).__module__ not in _SELF_CONTAINED_REACTORS:
        return None
    readers: Collection[object] = reactor._internalReaders  # type: ignore[attr-defined]
    return readers


def check_internals(reactor: IReactor) -> None:
    """Raise ConfigurationError if the installed Twisted lacks one of the attributes."""
    required: list[tuple[object, str]] = [(TLSMemoryBIOProtocol, name) for name in _TLS_ATTRIBUTES]
    required += [(tcp.Connector, "_makeTransport"), (tcp.Server, "_fromConnectedSocket"), (unix.Server, "_fromConnectedSocket")]
    if type(reactor).__module__ in _SELF_CONTAINED_REACTORS:
        required += [(reactor, "_internalReaders"), (reactor, "waker")]
    if missing := [name for owner, name in required if not hasattr(owner, name)]:
        raise ConfigurationError(
            f"Twisted {twisted_version} is not supported (it lacks {', '.join(missing)}); "
            "install the version that hypercache-server requires"
        )
