"""Runs the message plug-ins of one node or program: their handlers, hooks and metrics."""

from functools import cached_property, partial
from random import Random
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, fail
from twisted.logger import Logger
from zope.interface.exceptions import Invalid
from zope.interface.verify import verifyObject

from hypercache._hook_results import FAILURES, finished, started
from hypercache.errors import ConfigurationError, PluginError, SchemaError
from hypercache.framework._admission import violation
from hypercache.framework._guards import Guard
from hypercache.framework._limits import SLOW_START_SECONDS
from hypercache.framework._metrics import PluginMetrics
from hypercache.framework.key_handlers import KeyDelivery
from hypercache.framework.plugin import Plugin, handled_by, messages_of
from hypercache.interfaces import IMessageHandler
from hypercache.limits import DRAIN_SECONDS
from hypercache.net.peers.function_handler import handler_of
from hypercache.net.reactor.asyncio_reactor import call_hook
from hypercache.wire.header import NAMED_TYPE
from hypercache.wire.requests import KeyRequest
from hypercache.wire.schema import plugin_of

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from hypercache.net.peers.factory import PeerFactory
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.services import Services
    from hypercache.wire.message import Message, MessageId

_log = Logger()


def has_program(link: PeerLink) -> bool:
    """Return whether a link has completed its handshake, and has a program at either end."""
    return not link.member and any(each is not None and each.is_program for each in (link.greeting, link.own_greeting))


class PluginHost:
    """The running plug-ins.

    Args:
        classes: the subclasses of `Plugin`.
        base_services: returns the services that all plug-ins share.
        is_strict: whether a plug-in that fails to start raises PluginError. If not, it is logged and left out.

    Attributes:
        running: the plug-ins between their hooks ``start`` and ``stop``, by name.
    """

    def __init__(
        self, classes: Iterable[type[Plugin]], links: PeerFactory, base_services: Callable[[], Services], *, is_strict: bool
    ) -> None:
        self.running: dict[str, Plugin] = {}
        self.metrics = PluginMetrics(links.clock)
        self._classes = tuple(classes)
        self._links = links
        self._base_services = base_services
        self._is_strict = is_strict
        self._guards = {cls.name: Guard(cls.name, links.clock) for cls in self._classes}
        self._peers: dict[str, dict[PeerLink, None]] = {cls.name: {} for cls in self._classes}
        self._links_up: dict[PeerLink, None] = {}  # the links to members and programs
        self._is_stopped = False
        if self._classes:
            links.introduced.subscribe(self._introduced)

    def services(self, name: str) -> Services:
        """Return the services of a plug-in."""
        peers = self._peers.get(name, {})
        return replace(self._base_services(), registry=self.metrics.registry, peers=lambda: list(peers), deliver=self._deliver)

    @cached_property
    def _delivery(self) -> KeyDelivery:
        return KeyDelivery(self._base_services(), Random())

    def _deliver(self, message: KeyRequest[Any], timeout: float | None) -> Deferred[Any]:
        owner = self._links.router.schema.owners.get(message.ID) if isinstance(message, KeyRequest) else None
        if owner is None:
            return fail(SchemaError(f"{type(message).__name__} is no KeyRequest of an installed plug-in"))
        return self._delivery.request(plugin_of(owner), message, timeout)

    def add_factories(self, factories: Iterable[Any]) -> None:
        """Register the handlers of `IMessageHandlerFactory` objects."""
        for factory in factories:
            classes = {key: cls for cls in factory.messages for key in _keys_of(cls)}
            for each in factory_handlers(factory, self.services(factory.name), is_strict=self._is_strict):
                cls = classes[each.message_type]
                self._links.router.add(handler_of(cls, each.handle, self._links.clock, requires_auth=each.requires_auth))

    async def start(self) -> None:
        """Create and start the plug-ins, in order. Call this before the first link."""
        for cls in self._classes:
            if self._is_stopped:
                return
            slow = self._links.clock.callLater(
                SLOW_START_SECONDS, _log.warn, "waiting for the plug-in {name} to start", name=cls.name
            )
            try:
                plugin = cls(self.services(cls.name))
                started(await call_hook(self._links.clock, plugin.start))
            except FAILURES as error:
                _report(f"the plug-in {cls.name} failed to start", error, is_strict=self._is_strict)
                continue
            finally:
                if slow.active():
                    slow.cancel()
            self.running[cls.name] = plugin
            for name, message, requires_auth in handled_by(cls):
                handle = partial(self._delivery.handle, cls.name) if issubclass(message, KeyRequest) else getattr(plugin, name)
                self._links.router.add(handler_of(message, handle, self._links.clock, requires_auth=requires_auth))
        if self._is_stopped:
            await self.stop()

    async def stop(self) -> None:
        """Stop the plug-ins, in reverse order. Call this after the links are closed."""
        self._is_stopped = True
        for link in list(self._links_up):
            self._link_down(link)
        while self.running:
            name, plugin = self.running.popitem()
            stopping = call_hook(self._links.clock, plugin.stop).addCallback(started).addTimeout(DRAIN_SECONDS, self._links.clock)
            await stopping.addErrback(partial(self._guards[name].report, "stop"))

    # Peers

    def link_up(self, link: PeerLink) -> None:
        """Notify the plug-ins whose messages the peer has. They hear of its end when no more messages can arrive on it."""
        if self._classes and link not in self._links_up:
            self._links_up[link] = None
            link.when_lost().addCallback(lambda _: self._link_down(link))
        for name, plugin in list(self.running.items()):
            is_new = link in self._links_up and link not in self._peers[name]
            if (
                is_new
                and link.may_use(name)
                and (not (messages := messages_of(type(plugin))) or link.declarations.may_know(messages))
            ):
                self._peers[name][link] = None
                self._guards[name].notifying(plugin, "peer_up")(link)

    def _link_down(self, link: PeerLink) -> None:
        self._links_up.pop(link, None)
        for name, plugin in list(self.running.items()):
            if link in self._peers[name]:
                del self._peers[name][link]
                self._guards[name].notifying(plugin, "peer_down")(link)

    def _introduced(self, link: PeerLink) -> None:
        # Between two nodes, a link is up only once the membership has admitted it.
        if link in self._links_up or (link.usable and has_program(link)):
            self.link_up(link)


def factory_handlers(factory: Any, services: Services, *, is_strict: bool) -> list[Any]:
    """Return the `IMessageHandler` objects of a factory. If it fails, log that and return none, or raise PluginError."""
    try:
        handlers = list(finished(factory.handlers(services), may_yield=True))
        free = {key for cls in factory.messages for key in _keys_of(cls)}
        for handler in handlers:
            _check_handler(handler, free)
    except FAILURES as error:
        _report(f"the plug-in {factory.name} failed to create its handlers", error, is_strict=is_strict)
        return []
    return handlers


def _keys_of(cls: type[Message]) -> tuple[MessageId, ...]:
    """Return what `IMessageHandler.message_type` may be for a class."""
    return (cls.ID,) if cls.TYPE == NAMED_TYPE else (cls.ID, cls.TYPE)


def _check_handler(handler: Any, free: set[MessageId]) -> None:
    try:
        verifyObject(IMessageHandler, handler)
    except Invalid as error:
        raise PluginError(violation(IMessageHandler, error)) from None
    if not handler.requires_auth and handler.requires_auth != 0:
        raise PluginError(f"requires_auth must be True or False, not {handler.requires_auth!r}")
    if handler.message_type not in free:
        shown = f"{handler.message_type:#04x}" if isinstance(handler.message_type, int) else handler.message_type
        raise PluginError(f"the type {shown} is not one of its message types, or already has a handler")
    free.remove(handler.message_type)


def _report(problem: str, error: BaseException, *, is_strict: bool) -> None:
    detail = str(error) if isinstance(error, PluginError | ConfigurationError) else f"{type(error).__name__}: {error}"
    reason = " ".join(f"{problem}: {detail}".split())
    if is_strict:
        raise PluginError(reason) from error
    _log.failure("{reason}", reason=reason)
