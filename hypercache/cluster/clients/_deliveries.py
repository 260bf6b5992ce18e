"""Confirms that notifications have reached the clients of other members, so that a command's reply can follow them.

A notification is a pub/sub message, a keyspace event or an invalidation. Links deliver in order, so the response to a Barrier
request confirms all earlier notifications on its link. Each link has at most one request in flight, which all clients share.

A member may pass an invalidation on to a REDIRECT target on a third member, and then responds only after that one has confirmed it.
It requests this with RedirectBarrier, whose response waits for nothing, so that no two members wait for each other.

A member that does not respond within `DELIVERY_MAX_SECONDS` is not waited for until it responds again, and gets further
requests until then. It still gets all notifications, in order.

While any member has tracking clients, a write sends its invalidations before its reply. In a ``raft`` store each cache node
notifies its own clients when it applies the entry. So a write there waits for a barrier with its index, if another member tracks
keys or keyspace events have subscribers.
"""

from collections import deque
from functools import partial
from typing import TYPE_CHECKING, Final

from twisted.logger import Logger

from hypercache.cluster.clients._limits import DELIVERY_MAX_SECONDS, DELIVERY_POLL_SECONDS
from hypercache.errors import RequestError
from hypercache.listeners import Listeners
from hypercache.net.streams.fragments import transfer_seconds
from hypercache.waiters import round_end_scheduler
from hypercache.wire.messages import Barrier, BarrierPassed, Publish, RedirectBarrier

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable

    from hypercache.net.peers.protocol import PeerLink
    from hypercache.resp.pubsub.channels import Channels

_log = Logger()
_BARRIER: Final = Barrier(0, 0, False)


class _Recipient:
    """The notifications on one link. They are numbered by `Channels.sent_count`, and ``confirmed <= requested <= sent``.

    Attributes:
        sent, requested, confirmed: the last notification that is sent, that a request follows, and that needs no more waiting.
        published: the last one that a client has published.
        waiters: the callbacks, each with the notification that it waits for, in ascending order.
        unrequested_keys, requested_keys: the keys of the unconfirmed invalidations after and up to ``requested``.
        is_lagging: whether the last request has failed.
        is_polling: whether a timer repeats a request that waits for fragmented messages.
        fragments_until: the reactor time until which a request waits for fragmented messages, which it would overtake.
    """

    __slots__ = (
        "confirmed",
        "fragments_until",
        "is_lagging",
        "is_polling",
        "link",
        "published",
        "request",
        "requested",
        "requested_keys",
        "sent",
        "unrequested_keys",
        "waiters",
    )

    def __init__(self, link: PeerLink, request: Barrier | RedirectBarrier) -> None:
        self.link, self.request = link, request
        self.sent = self.requested = self.confirmed = self.published = 0
        self.waiters: deque[tuple[int, Callable[[], None]]] = deque()
        self.unrequested_keys: set[bytes] = set()
        self.requested_keys: set[bytes] = set()
        self.is_lagging = self.is_polling = False
        self.fragments_until = 0.0

    @property
    def is_awaited(self) -> bool:
        """Whether a reply must wait for this link."""
        return self.sent > self.confirmed and not self.is_lagging


class Deliveries:
    """Tracks the unconfirmed notifications of all links, and sets the related attributes of ``channels``.

    Attributes:
        tracking_links: the links to the members that have clients with CLIENT TRACKING.
        tracking_changed: called when that set has changed.
    """

    def __init__(self, channels: Channels) -> None:
        self._channels = channels
        # Only the links that have unconfirmed notifications or that lag. Redirected invalidations are counted separately.
        self._recipients: dict[PeerLink, _Recipient] = {}
        self._redirects: dict[PeerLink, _Recipient] = {}
        self._is_scheduled = False
        self.tracking_links: set[PeerLink] = set()
        self.tracking_changed: Listeners[[]] = Listeners()

    def set_tracking(self, link: PeerLink, has_clients: bool) -> None:
        """Record whether a member has clients with CLIENT TRACKING."""
        if has_clients != (link in self.tracking_links):
            self.tracking_links ^= {link}
            self.tracking_changed()

    def is_confirmed(self, link: PeerLink) -> bool:
        """Return whether all notifications on a link are known to have arrived."""
        return link not in self._recipients

    def link_down(self, link: PeerLink) -> None:
        """Stop waiting for a link."""
        self.set_tracking(link, False)
        for recipients in (self._recipients, self._redirects):
            if (recipient := recipients.pop(link, None)) is not None:
                self._confirm(recipient, recipient.sent)

    # Notifications

    def sent(self, link: PeerLink, is_published: bool = True, size: int = 0) -> None:
        """Count a Publish of ``size`` bytes. ``is_published``: it is a client's, whose next commands must not overtake it."""
        recipient, channels = self._recipients.get(link), self._channels
        if recipient is None:
            if not link.extended:
                return
            recipient = self._recipients[link] = _Recipient(link, _BARRIER)
        self._count(recipient)
        if is_published:
            recipient.published, channels.is_unconfirmed = recipient.sent, True
        if size > link.longest[Publish.TYPE] and channels.clock is not None:
            begins = max(recipient.fragments_until, channels.clock.seconds())
            recipient.fragments_until = begins + DELIVERY_MAX_SECONDS + transfer_seconds(size)

    def invalidated(self, link: PeerLink, keys: Iterable[bytes] = ()) -> None:
        """Count an invalidation, unless only a near cache needs it."""
        if link in self.tracking_links:
            self.sent(link, is_published=False)
            self._recipients[link].unrequested_keys.update(keys)

    def redirected(self, link: PeerLink, keys: Iterable[bytes]) -> None:
        """Count an invalidation for a REDIRECT target."""
        if link not in self._redirects:
            self._redirects[link] = _Recipient(link, RedirectBarrier())
        self._count(self._redirects[link])
        self._redirects[link].unrequested_keys.update(keys)

    def changed(self, keys: Collection[bytes]) -> None:
        """Let a write wait for the unconfirmed invalidations of its keys. A key is invalidated only at its first change."""
        for recipient in self._all():
            if any(each and not each.isdisjoint(keys) for each in (recipient.requested_keys, recipient.unrequested_keys)):
                self._count(recipient)

    def _all(self) -> tuple[_Recipient, ...]:
        return (*self._recipients.values(), *self._redirects.values())

    def _table_of(self, recipient: _Recipient) -> dict[PeerLink, _Recipient]:
        return self._recipients if recipient.request is _BARRIER else self._redirects

    def _count(self, recipient: _Recipient) -> None:
        self._request_soon()
        recipient.sent = self._channels.count_sent()

    # Waiting

    def after_delivery(self, next_link: object, done: Callable[[], None], since: int = 0) -> None:
        """Call ``done``, possibly at once, when the notifications after number ``since`` are confirmed.

        Those on ``next_link`` need no confirmation, because ``done`` sends on that link.
        """
        recipients = self._all()
        for each in recipients:
            if each.link is next_link:
                write_gathered(each.link)
        _wait_for([each for each in recipients if each.sent > since and each.link is not next_link], done)

    def is_delivered(self, since: int) -> bool:
        """Return whether `after_delivery` would wait for nothing."""
        return not any(each.sent > since and each.is_awaited for each in self._all())

    def pass_on(self) -> bool:
        """Pass the received notifications on to the clients. Return False if a response must wait for `after_redirects`."""
        self._channels.send_pending()
        return not self._redirects

    def after_redirects(self, done: Callable[[], None]) -> None:
        """Call ``done``, possibly at once, when the redirected invalidations are confirmed."""
        _wait_for(self._redirects.values(), done)

    def _request_soon(self) -> None:
        if not self._is_scheduled and self._channels.clock is not None:
            self._is_scheduled = True
            round_end_scheduler(self._channels.clock)(self._request_all)

    def _request_all(self) -> None:
        self._is_scheduled = False
        for recipient in self._all():
            self._request(recipient)
            write_gathered(recipient.link)

    def _request(self, recipient: _Recipient) -> None:
        if recipient.is_polling or not recipient.confirmed == recipient.requested < recipient.sent:
            return
        if recipient.fragments_until and self._awaits_fragments(recipient):
            return
        recipient.requested = recipient.sent
        recipient.requested_keys, recipient.unrequested_keys = recipient.unrequested_keys, set()
        link, responded = recipient.link, partial(self._responded, recipient)
        is_gathered = link.conn is not None and link.conn.gather(recipient.request, responded, DELIVERY_MAX_SECONDS)
        write_gathered(link)
        try:
            if not is_gathered:
                link.ask(recipient.request, responded, timeout=DELIVERY_MAX_SECONDS)
        except RequestError as error:
            responded(0, error)

    def _awaits_fragments(self, recipient: _Recipient) -> bool:
        clock, link = self._channels.clock, recipient.link
        assert clock is not None
        now = clock.seconds()
        if link.departures.open_streams and now < recipient.fragments_until and link.silence(now) < 2 * DELIVERY_MAX_SECONDS:
            recipient.is_polling = True
            clock.callLater(DELIVERY_POLL_SECONDS, self._poll, recipient)
            return True
        recipient.fragments_until = 0.0
        return False

    def _poll(self, recipient: _Recipient) -> None:
        recipient.is_polling = False
        self._request(recipient)

    def _probe(self, recipient: _Recipient) -> None:
        """Send another request to a lagging member, so that the first reply after its recovery waits for it."""
        if recipient.is_lagging and self._table_of(recipient).get(recipient.link) is recipient:
            self._count(recipient)

    def _responded(self, recipient: _Recipient, _: int, response: object) -> None:
        recipients = self._table_of(recipient)
        if recipients.get(recipient.link) is not recipient:
            return
        recipient.is_lagging = not isinstance(response, BarrierPassed)
        recipient.requested_keys = set()
        if recipient.is_lagging:
            recipient.requested, recipient.unrequested_keys = recipient.sent, set()
            assert self._channels.clock is not None
            self._channels.clock.callLater(DELIVERY_POLL_SECONDS, self._probe, recipient)
        elif recipient.requested == recipient.sent:
            del recipients[recipient.link]
        else:
            self._request_soon()
        self._confirm(recipient, recipient.requested)

    def _confirm(self, recipient: _Recipient, number: int) -> None:
        recipient.confirmed = number
        self._channels.is_unconfirmed = any(each.published > each.confirmed for each in self._recipients.values())
        waiters = recipient.waiters
        while waiters and waiters[0][0] <= number:
            try:
                waiters.popleft()[1]()
            except Exception:  # noqa: BLE001 - one client's error must not leave the others waiting
                _log.failure("a reply that waited for other nodes could not be sent")


def write_gathered(link: PeerLink) -> None:
    """Write the messages that the compiled core has gathered, which those from Python would overtake."""
    if link.conn is not None:
        link.conn.flush()


def _wait_for(recipients: Iterable[_Recipient], done: Callable[[], None]) -> None:
    awaited = [each for each in recipients if each.is_awaited]
    missing = len(awaited)

    def confirmed() -> None:
        nonlocal missing
        missing -= 1
        if not missing:
            done()

    for recipient in awaited:
        recipient.waiters.append((recipient.sent, confirmed))
    if not awaited:
        done()
