"""`Plugin`, the base class of a plug-in with messages, settings, metrics and a life cycle."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, Final, Self, overload

import msgspec
from prometheus_client import Counter, Gauge, Histogram
from twisted.plugin import IPlugin
from zope.interface import directlyProvides

from hypercache.config._plugin_sections import Section
from hypercache.errors import BusyError, CommandError, MessageTooLargeError
from hypercache.interfaces import IPluginClass
from hypercache.wire import Message
from hypercache.wire.requests import with_related

if TYPE_CHECKING:
    from collections.abc import Iterable, Sequence

    from twisted.internet.defer import Deferred

    from hypercache import config
    from hypercache.client import Client
    from hypercache.client.connection import Argument
    from hypercache.client.transactions import Transaction
    from hypercache.framework._signatures import (
        Handler,
        HasSettings,
        KeyRequestClass,
        RequestClass,
        StreamClass,
        SynchronousHandler,
    )
    from hypercache.framework.key_handlers import KeyContext
    from hypercache.net.peers.context import PeerContext
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.services import Services
    from hypercache.net.streams.message_stream import MessageStream
    from hypercache.wire.requests import KeyRequest

_HANDLES: Final = "hypercache_handles"


@overload
def handles[M, R](message: KeyRequestClass[M, R], *, requires_auth: bool = True) -> SynchronousHandler[KeyContext, M, R]: ...
@overload
def handles[M, R](message: RequestClass[M, R], *, requires_auth: bool = True) -> Handler[PeerContext, M, R]: ...
@overload
def handles[M, DownT: Message, UpT: Message](
    message: StreamClass[M, DownT, UpT], *, requires_auth: bool = True
) -> Handler[MessageStream[UpT, DownT], M, None]: ...
@overload
def handles[M: Message](message: type[M], *, requires_auth: bool = True) -> Handler[Any, M, Any]: ...
def handles(message: Any, *, requires_auth: bool = True) -> Any:
    """Make a method of a `Plugin` the handler of a class of messages.

    It gets a `hypercache.PeerContext` and the message, and returns the response, or None for a one-way message. It may be
    ``async``. For a `hypercache.StreamRequest`, it gets the `hypercache.MessageStream` instead of the context. For a
    `hypercache.KeyRequest`, it gets a `hypercache.KeyContext`, and cannot be ``async``.

    Args:
        message: the class.
        requires_auth: False to serve peers that have not authenticated too.
    """
    if not (isinstance(message, type) and issubclass(message, Message)):
        raise TypeError(f"handles needs a class of messages, as in @handles(Ping), not {message!r}")
    if not isinstance(requires_auth, bool):
        raise TypeError(f"requires_auth must be True or False, not {requires_auth!r}")

    def mark(method: Any) -> Any:
        setattr(method, _HANDLES, (*getattr(method, _HANDLES, ()), (message, requires_auth)))
        return method

    return mark


class Plugin:
    """A plug-in with one instance per node, proxy, storage node or `hypercache.LinkFactory`.

    The hooks may be ``async``, but only `start` and `stop` are awaited. An exception in a hook is logged. The hooks are called in
    this order: `start`; `peer_up` and `peer_down` for each link; `stop`. Handlers are called only between `start` and `stop`. A
    handler that waits does not hold up the cluster, because each plug-in has its own limits.

    The metrics appear in ``/metrics``, and in ``/stats`` under ``plugin_metrics``. A proxy adds up the values of its workers.

    Attributes:
        name: names the section ``[plugins.NAME]`` and the metrics. By default, the name of the class in lower case.
        version: for errors about messages. By default, that of the distribution.
        messages: the classes of the messages that it sends, but does not handle. Responses need not be listed.
        Settings: a `msgspec.Struct` that declares the settings. A field without a default is required, and ``__post_init__`` may
            raise ValueError. An unknown environment variable, or a section that a program does not use, only causes a warning.
        settings: the values of ``Settings``.
        services: the node's id, clock and links.
    """

    name: ClassVar[str] = ""
    version: ClassVar[str] = ""
    messages: ClassVar[Sequence[type[Message]]] = ()
    Settings: ClassVar[type[msgspec.Struct]] = msgspec.defstruct("Settings", ())

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        cls.name = vars(cls).get("name") or cls.__name__.lower()
        directlyProvides(cls, IPlugin, IPluginClass)

    def __init__(self, services: Services | None = None) -> None:
        if services is None:
            name = type(self).__name__
            raise TypeError(f"use the class {name} and not {name}(): each node creates its own instance")
        self.services = services
        self.settings = self.settings_in(services.settings)  # type: ignore[misc]

    if TYPE_CHECKING:

        @property
        def settings[SettingsT](self: HasSettings[SettingsT]) -> SettingsT:
            """The values of the plug-in's ``Settings``."""

    @classmethod
    def settings_in(cls, settings: config.Settings) -> Any:
        """Return the plug-in's settings, given all. Factories such as an auth provider's use this. Raises ConfigurationError."""
        return section_of(cls).parse(settings.plugins)

    @classmethod
    def of(cls, session: Any) -> Self:
        """Return the instance on the node that runs a command. Raises CommandError if there is none."""
        instance: Self | None = session.server.local.plugins.get(cls.name)
        if instance is None:
            raise CommandError(f"ERR the plug-in {cls.name} is not running on this node")
        return instance

    # Hooks

    def start(self) -> Any:
        """Prepare for the first peer. A node has loaded its stores, and waits for this hook.

        After an exception, `stop` is not called. A node then does not start, unless ``plugins.strict`` is false. A program
        does not start.
        """

    def stop(self) -> Any:
        """Release resources, after the last peer is gone. The node waits for up to 10 s."""

    def peer_up(self, link: PeerLink) -> Any:
        """Handle a new link to a member or a program that has the plug-in's messages."""

    def peer_down(self, link: PeerLink) -> Any:
        """Handle the end of a link that was passed to `peer_up`."""

    # Keys

    def execute(self, *arguments: Argument, store: str = "default") -> Deferred[Any]:
        """Run a command or a script as `hypercache.Client.execute` does, with all permissions. It is routed like a client's.

        Do not await it in `start`, because the node does not serve yet. Raises ConfigurationError in a program or a storage node.
        """
        client: Client = self.services.client(store)
        return client.execute(*arguments)

    def transaction(self, *watched: bytes | str, store: str = "default") -> Transaction:
        """Return a transaction, as `hypercache.Client.transaction` does."""
        client: Client = self.services.client(store)
        return client.transaction(*watched)

    def request[ResponseT: Message](self, message: KeyRequest[ResponseT], *, timeout: float | None = None) -> Deferred[ResponseT]:
        """Send a request of any installed plug-in to the primary of its key, as `hypercache.ReconnectingLink.request` does."""
        assert self.services.deliver is not None
        return self.services.deliver(message, timeout)

    # Peers

    @property
    def peers(self) -> list[PeerLink]:
        """The links that are up and not closing, oldest first."""
        return [link for link in self.services.peers() if link.usable]

    def broadcast(self, message: Message, links: Iterable[PeerLink] | None = None) -> list[PeerLink]:
        """Send a one-way message on some links, by default on all `peers`. Return those that refused it, which is also logged."""
        refused = []
        for link in self.peers if links is None else links:
            try:
                link.send(message)
            except (BusyError, MessageTooLargeError) as error:
                link.factory.reports.warn("a broadcast of {name} was dropped: {error}", name=type(message).__name__, error=error)
                refused.append(link)
        return refused

    # Metrics

    def counter(self, name: str, description: str, labels: Iterable[str] = ()) -> Counter:
        """Create the Prometheus counter ``NAME_name_total``."""
        return Counter(name, description, labels, namespace=self.name, registry=self.services.registry)

    def gauge(self, name: str, description: str, labels: Iterable[str] = ()) -> Gauge:
        """Create the Prometheus gauge ``NAME_name``."""
        return Gauge(name, description, labels, namespace=self.name, registry=self.services.registry)

    def histogram(
        self, name: str, description: str, labels: Iterable[str] = (), buckets: Sequence[float] = Histogram.DEFAULT_BUCKETS
    ) -> Histogram:
        """Create the Prometheus histogram ``NAME_name``."""
        return Histogram(name, description, labels, namespace=self.name, registry=self.services.registry, buckets=buckets)


def section_of(cls: type[Plugin]) -> Section:
    """Return the declaration of a plug-in's settings."""
    return Section(cls.name, cls.Settings)


def messages_of(cls: type[Plugin]) -> tuple[type[Message], ...]:
    """Return all classes of messages that a plug-in sends or receives."""
    return with_related([*cls.messages, *(message for _, message, _ in handled_by(cls))])


def handled_by(cls: type[Plugin]) -> list[tuple[str, type[Message], bool]]:
    """Return the name, the class of messages and ``requires_auth`` of each handler. An overriding method needs no decorator."""
    marks = {name: mark for each in reversed(cls.__mro__) for name, value in vars(each).items() if (mark := _mark_of(value))}
    return [(name, message, requires_auth) for name, mark in marks.items() for message, requires_auth in mark]


def _mark_of(value: object) -> tuple[tuple[type[Message], bool], ...]:
    """Return what `handles` has noted on a member of a class, which may also be a static method."""
    return getattr(value, _HANDLES, ()) or getattr(getattr(value, "__func__", None), _HANDLES, ())
