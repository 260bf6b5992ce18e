"""`Plugin`, the base class of a plug-in with messages, settings, metrics and a life cycle."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, ClassVar, Final, Self, TypeVar

import msgspec
from prometheus_client import Counter, Gauge, Histogram
from twisted.plugin import IPlugin
from zope.interface import directlyProvides

from hypercache.config._plugin_sections import Section
from hypercache.errors import BusyError, CommandError, MessageTooLargeError
from hypercache.interfaces import IPluginClass
from hypercache.wire import Message

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from hypercache import config
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.services import Services

_Method = TypeVar("_Method", bound="Callable[..., Any]")
_HANDLES: Final = "hypercache_handles"


def handles(message: type[Message], *, requires_auth: bool = True) -> Callable[[_Method], _Method]:
    """Make a method of a `Plugin` the handler of a class of messages.

    It gets the `hypercache.net.peers.context.PeerContext` and the message, and returns the response, or None for a one-way message.
    If the message has ``OPENS_STREAM``, it gets the `hypercache.MessageStream` instead of the context. It may be ``async``.

    Args:
        message: one of the plug-in's ``messages``.
        requires_auth: False to serve peers that have not authenticated too.
    """
    if not (isinstance(message, type) and issubclass(message, Message)):
        raise TypeError(f"handles needs a class of messages, as in @handles(Ping), not {message!r}")
    if not isinstance(requires_auth, bool):
        raise TypeError(f"requires_auth must be True or False, not {requires_auth!r}")

    def mark(method: _Method) -> _Method:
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
        messages: all classes of messages that it sends or receives.
        Settings: a `msgspec.Struct` that declares the settings. A field without a default is required, and ``__post_init__`` may
            raise ValueError. An unknown environment variable, or a section that a program does not use, only causes a warning.
        settings: their values.
        services: the node's id, clock, links and stores.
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
        self.settings = self.settings_in(services.settings)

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


def handled_by(cls: type[Plugin]) -> list[tuple[str, type[Message], bool]]:
    """Return the name, the class of messages and ``requires_auth`` of each handler. An overriding method needs no decorator."""
    marks = {name: mark for each in reversed(cls.__mro__) for name, value in vars(each).items() if (mark := _mark_of(value))}
    return [(name, message, requires_auth) for name, mark in marks.items() for message, requires_auth in mark]


def _mark_of(value: object) -> tuple[tuple[type[Message], bool], ...]:
    """Return what `handles` has noted on a member of a class, which may also be a static method."""
    return getattr(value, _HANDLES, ()) or getattr(getattr(value, "__func__", None), _HANDLES, ())
