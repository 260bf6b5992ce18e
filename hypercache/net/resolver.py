"""Resolution of a host name to all its IP addresses."""

from typing import TYPE_CHECKING, Any

from twisted.internet.defer import Deferred
from twisted.internet.interfaces import IResolutionReceiver
from zope.interface import implementer

from hypercache.net.addresses import format_address, parse_address

if TYPE_CHECKING:
    from hypercache.net.reactor.interfaces import IReactor


@implementer(IResolutionReceiver)
class _Receiver:
    def __init__(self) -> None:
        self.done: Deferred[list[str]] = Deferred(lambda _: None)
        self._addresses: set[str] = set()

    def resolutionBegan(self, resolution: Any) -> None:
        """Do nothing: a lookup cannot be interrupted."""

    def addressResolved(self, address: Any) -> None:
        self._addresses.add(format_address(address.host, address.port))

    def resolutionComplete(self) -> None:
        if not self.done.called:
            self.done.callback(sorted(self._addresses))


def resolve_all(reactor: IReactor, address: str) -> Deferred[list[str]]:
    """Return ``IP:PORT`` for each IP address of ``HOST:PORT``; an empty list if the name does not resolve."""
    receiver = _Receiver()
    reactor.nameResolver.resolveHostName(receiver, *parse_address(address))
    return receiver.done
