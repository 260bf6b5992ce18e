"""Whether the clients of a standby could use its source: with their logins, and from this region."""

import zlib
from typing import TYPE_CHECKING, Any

from twisted.internet.protocol import Factory, Protocol

from hypercache.remote._limits import SOURCE_PROBE_INTERVAL_SECONDS, SOURCE_PROBE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable

    from twisted.internet.interfaces import IReactorTime

    from hypercache.remote.messages import Logins
    from hypercache.resp.acl.rules import User


def login_checksums(user: User) -> tuple[int, ...]:
    """Return 16 bits for each of a user's passwords: enough to tell two apart, but many passwords have each value."""
    passwords = (b"nopass",) if user.nopass else user.passwords or (b"",)
    return tuple(zlib.crc32(each) & 0xFFFF for each in passwords)


class SourceAccess:
    """The client port of a source, as a node of its standby sees it (`hypercache.resp.sentinel.Source`).

    Attributes:
        logins: those of the source; None if it has not sent any.
        is_reachable: whether this node has ever connected to that port; None until the first attempt has ended.
    """

    def __init__(self, endpoint_for: Callable[[str, int], Any], clock: IReactorTime, changed: Callable[[], None]) -> None:
        self._endpoint_for = endpoint_for
        self._clock = clock
        self._changed = changed
        self._next_probe = clock.seconds()
        self.logins: Logins | None = None
        self.is_reachable: bool | None = None

    def accepts(self, name: str, user: User) -> bool:
        """Return whether the source has a user of this cluster, with one of its passwords."""
        return self.logins is None or not set(login_checksums(user)).isdisjoint(self.logins.get(name, ()))

    def probe(self, host: str, port: int) -> None:
        """Try to connect to a client port of the source, unless an attempt has succeeded or is recent."""
        if self.is_reachable or self._clock.seconds() < self._next_probe:
            return
        self._next_probe = self._clock.seconds() + SOURCE_PROBE_INTERVAL_SECONDS
        attempt = self._endpoint_for(host, port).connect(Factory.forProtocol(Protocol))
        attempt.addTimeout(SOURCE_PROBE_SECONDS, self._clock).addBoth(self._probed)

    def _probed(self, result: Any) -> None:
        self.is_reachable = isinstance(result, Protocol)
        if self.is_reachable:
            result.transport.loseConnection()
        self._changed()
