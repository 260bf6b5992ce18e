"""The links and plug-ins of one program, from their start to their stop."""

import random
import secrets
import time
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from twisted.internet.defer import Deferred, ensureDeferred

from hypercache.config import given_settings
from hypercache.errors import ConfigurationError
from hypercache.framework._guards import Guard, guarded_layers, guarded_providers
from hypercache.framework._host import PluginHost
from hypercache.framework._link_plugins import admit_for_program, version_of
from hypercache.framework.link_context import LinkContext
from hypercache.interfaces import IAuthProviderFactory, IFrameLayerFactory, IMessageHandlerFactory, IPluginClass
from hypercache.net.peers.retry import Retrying
from hypercache.net.reactor.asyncio_reactor import for_program
from hypercache.net.services import Services
from hypercache.net.tracing import make_exporter
from hypercache.net.tracing._link_tracer import LinkTracer
from hypercache.wire.requests import with_related

if TYPE_CHECKING:
    import os
    from collections.abc import Callable, Mapping, Sequence

    from hypercache.config import Settings
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.net.reactor.interfaces import IReactor
    from hypercache.wire import Message


def program_settings(values: Mapping[str, Any] | None, file: str | os.PathLike[str] | None = None) -> Settings:
    """Return the settings from a TOML file and by name. Raises a ConfigurationError with one line for each error."""
    reading = given_settings(values or {}, None if file is None else str(file))
    if reading.faults:
        raise ConfigurationError("\n".join(reading.faults))
    settings = reading.settings
    if not settings.cluster_tls.ca and "cluster_tls.clients" not in reading.origins:
        # The default is meant for nodes. Without a CA, a program is a TLS server that asks for no certificate.
        return replace(settings, cluster_tls=replace(settings.cluster_tls, clients="none"))
    return settings


class Program(LinkContext):
    """A `LinkContext` with plug-ins. It accepts links between `start_plugins` and `close`.

    It either ``listens`` or connects.
    Raises ConfigurationError for bad settings, keys or certificates, SchemaError for a bad message, and PluginError for a plug-in.
    """

    def __init__(
        self,
        settings: Settings,
        plugins: Sequence[Any],
        messages: Sequence[type[Message]],
        handlers: Mapping[type[Message], Callable[[Any, Any], Any]],
        reactor: IReactor,
        *,
        listens: bool,
    ) -> None:
        admission = admit_for_program(plugins, settings.plugins)
        taken, schema = admission.taken, admission.schema
        if messages := [cls for cls in with_related([*messages, *handlers]) if cls not in admission.messages]:
            module = messages[0].__module__
            schema = schema.extended(messages, f"{module.partition('.')[0]} {version_of(module) or '(no version)'}")
        rng, node_id = random.Random(secrets.randbits(128)), settings.node.id or secrets.randbits(63) + 1
        exporter = make_exporter(settings.tracing, reactor=reactor, node_id=node_id, name=settings.node.name)
        self._tracer = LinkTracer(settings.tracing, rng=rng, wall=time.time, node_id=node_id, exporter=exporter)
        super().__init__(
            settings,
            schema,
            handlers,
            reactor=reactor,
            rng=rng,
            wall=time.time,
            node_id=node_id,
            dials=not listens,
            listens=listens,
            auth_providers=[guarded_providers(each, Guard(name, reactor)) for name, each in taken[IAuthProviderFactory].items()],
            layers=[guarded_layers(each, Guard(name, reactor)) for name, each in taken[IFrameLayerFactory].items()],
            tracer=self._tracer,
        )
        self.peers.accepting = False
        self.host = PluginHost(taken[IPluginClass].values(), self.peers, self._services, is_strict=True)
        self._handler_factories = taken[IMessageHandlerFactory].values()
        self.is_closed = False

    async def start_plugins(self) -> None:
        """Start the plug-ins, and then accept links. Raises PluginError, after it has stopped those that had started."""
        try:
            self.host.add_factories(self._handler_factories)
            await self.host.start()
        except BaseException:
            await self.close()
            raise
        self.peers.accepting = not self.is_closed

    async def close(self) -> None:
        """Close the links after their pending requests are answered, and stop the plug-ins."""
        self.is_closed, self.peers.accepting = True, False
        await self.peers.retire(self.peers.links, "the service stops")
        self.stop()
        await self.host.stop()
        await self._tracer.stop()

    def _services(self) -> Services:
        cluster = self.settings.cluster
        retrying = Retrying(self.reactor, self.rng, attempts=cluster.request_attempts, timeout=cluster.request_timeout)

        def links() -> list[PeerLink]:
            return [link for link in self.peers.links if link.usable]

        def request(node_id: int, message: Message) -> Deferred[Any]:
            sending = retrying.request(message, lambda: next((each for each in links() if each.node_id == node_id), None))
            return for_program(self.reactor, ensureDeferred(sending))

        return Services(
            self.settings, self._node_id, _no_client, self.peers.metrics, self.reactor, self.wall, links, request, self._tracer
        )


def _no_client(store: str) -> Any:
    raise ConfigurationError("only nodes and proxies run commands, and this plug-in runs in a program")
