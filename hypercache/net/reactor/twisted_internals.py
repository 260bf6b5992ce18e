"""Checks that the installed Twisted version has the private attributes that the fast paths use.

Each fast path falls back to public interfaces if one is missing, and `warn_of_missing_internals` logs that at start-up.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from twisted.internet import tcp
from twisted.internet.posixbase import PosixReactorBase
from twisted.logger import Logger
from twisted.protocols.tls import TLSMemoryBIOProtocol

from twisted import __version__ as twisted_version

if TYPE_CHECKING:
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

_log = Logger()


def missing_tls_internals() -> list[str]:
    """Return the attributes that the optimized TLS transport needs and Twisted lacks."""
    return [f"TLSMemoryBIOProtocol.{name}" for name in _TLS_ATTRIBUTES if not hasattr(TLSMemoryBIOProtocol, name)]


def internal_readers(reactor: IReactor) -> Collection[object] | None:
    """Return the live collection of a reactor's own readers; None if it is not known whether the reactor has other work."""
    if type(reactor).__module__ not in _SELF_CONTAINED_REACTORS or _missing_reactor_internals(reactor):
        return None
    readers: Collection[object] = reactor._internalReaders  # type: ignore[attr-defined]
    return readers


def warn_of_missing_internals(reactor: IReactor) -> None:
    """Log which fast paths this version of Twisted turns off."""
    missing = [*missing_tls_internals(), *_missing_reactor_internals(reactor)]
    if not hasattr(tcp.Connector, "_makeTransport"):
        missing.append("Connector._makeTransport")
    if missing:
        _log.warn(
            "Twisted {version} lacks {names}: using its public interfaces instead, which is slower",
            version=twisted_version,
            names=", ".join(missing),
        )


def _missing_reactor_internals(reactor: IReactor) -> list[str]:
    if not isinstance(reactor, PosixReactorBase):
        return []
    missing = [] if isinstance(getattr(reactor, "_internalReaders", None), Collection) else ["reactor._internalReaders"]
    return missing if hasattr(getattr(reactor, "waker", None), "fileno") else [*missing, "reactor.waker"]
