"""Lets a member confirm subscriptions without a barrier while no other member publishes.

A member whose subscriptions change often requests a waiver from each other member. One that has granted it sends the requester
every message, even without a reported subscriber. So the requester may report its changes late, and misses nothing.

A waiver makes the grantor's subscriber counts stale. Before it runs a command that may need them, it revokes its waivers and waits
for the ends, which follow the delayed changes on their links::

    requester                       grantor
        | --- REQUEST ---------------> |
        | <-- GRANT ------------------ |  sends all messages from now on
        | <-- REVOKE ----------------- |  holds back such commands
        | --- delayed changes, END --> |  continues

A waiver ends with its link.

Subscriptions that may match keyspace events are never waived. A waiver is not used after a stall until the node has rejoined.
"""

from enum import IntEnum
from typing import TYPE_CHECKING, Final

from hypercache.cluster.clients._limits import WAIVER_CHANGES_MAX_COUNT, WAIVER_CHANGES_MIN_COUNT, WAIVER_END_MAX_SECONDS

if TYPE_CHECKING:
    from collections.abc import Callable, Collection

    from twisted.internet.interfaces import IDelayedCall, IReactorTime

    from hypercache.net.peers.protocol import PeerLink

WAIVER: Final = 5
"""The kind of an Interest whose count is a `Step`."""


class Step(IntEnum):
    """The messages about a waiver."""

    REQUEST = 1
    GRANT = 2
    REVOKE = 3
    END = 4


class HeldWaivers:
    """The waivers of this member. ``send`` sends a step on a link, after the subscription changes so far."""

    def __init__(self, send: Callable[[PeerLink, Step], None]) -> None:
        self._send = send
        self._requested: set[PeerLink] = set()
        self.links: set[PeerLink] = set()  # those whose waiver it holds
        # The changes since the last request or revocation, and how many cause a request.
        self._changes, self._threshold = 0, WAIVER_CHANGES_MIN_COUNT

    def count_change(self, links: Collection[PeerLink]) -> bool:
        """Count a subscription change. Return whether the members on all links have waived it."""
        self._changes += 1
        if self.links.issuperset(links):
            return True
        if self._changes >= self._threshold:
            self._changes = 0
            for link in [link for link in links if link not in self._requested]:
                self._requested.add(link)
                self._send(link, Step.REQUEST)
        return False

    def on_grant(self, link: PeerLink) -> None:
        """Accept a waiver, unless its link is no longer in use."""
        if link in self._requested:
            self.links.add(link)

    def on_revoke(self, link: PeerLink) -> None:
        """End a waiver. If it was of little use, the next request comes later."""
        was_useful = self._changes >= self._threshold
        self._threshold = WAIVER_CHANGES_MIN_COUNT if was_useful else min(2 * self._threshold, WAIVER_CHANGES_MAX_COUNT)
        self._changes = 0
        self.link_down(link)
        self._send(link, Step.END)

    def link_down(self, link: PeerLink) -> None:
        """Forget a link."""
        self._requested.discard(link)
        self.links.discard(link)


class GrantedWaivers:
    """The waivers that this member has granted. ``changed`` is called when `links` or `holds_commands` has changed."""

    def __init__(self, clock: IReactorTime, send: Callable[[PeerLink, Step], None], changed: Callable[[], None]) -> None:
        self._clock = clock
        self._send = send
        self._changed = changed
        self.links: set[PeerLink] = set()  # those that get every message
        # Those whose waiver is not revoked, and those whose END commands wait for.
        self._unrevoked: set[PeerLink] = set()
        self._awaited: set[PeerLink] = set()
        self._waiters: list[Callable[[], None]] = []
        self._timer: IDelayedCall | None = None

    @property
    def holds_commands(self) -> bool:
        """Whether a command that needs the subscriber counts must call `revoke` first."""
        return bool(self._unrevoked or self._awaited)

    def on_request(self, link: PeerLink) -> None:
        """Grant a waiver."""
        self.links.add(link)
        self._unrevoked.add(link)
        self._changed()
        self._send(link, Step.GRANT)

    def revoke(self, done: Callable[[], None] | None = None) -> None:
        """Revoke all waivers. Call ``done`` later, when they have ended or after `WAIVER_END_MAX_SECONDS`."""
        links, self._unrevoked = self._unrevoked, set()
        self._awaited |= links
        if done is not None:
            self._waiters.append(done)
        if self._timer is None and (self._awaited or self._waiters):
            self._timer = self._clock.callLater(WAIVER_END_MAX_SECONDS if self._awaited else 0, self._stop_waiting)
        for link in links:
            self._send(link, Step.REVOKE)

    def on_end(self, link: PeerLink) -> None:
        """Handle the end of a waiver, or of its link."""
        if link in self.links:
            for links in (self.links, self._unrevoked, self._awaited):
                links.discard(link)
            self._changed()
            if self._timer is not None and not self._awaited:
                self._timer.reset(0)

    def _stop_waiting(self) -> None:
        waiters, self._waiters, self._timer = self._waiters, [], None
        self._awaited.clear()
        self._changed()
        for done in waiters:
            # One client's error must not leave the others waiting.
            self._clock.callLater(0, done)
