"""The services and message handlers of a node's plug-ins."""

from typing import TYPE_CHECKING, Any

import msgspec

from hypercache.framework._host import factory_handlers
from hypercache.plugin_loader.stores import RestrictedKeyspace

if TYPE_CHECKING:
    from hypercache.net.services import Services
    from hypercache.plugin_loader.loading import Plugins


def restricted(services: Services, name: str) -> Services:
    """Return the services for a plug-in. Its keyspace refuses the writes that no reply would wait for."""
    keyspace: Any = RestrictedKeyspace(services.keyspace, name)
    return msgspec.structs.replace(services, keyspace=keyspace)


def plugin_handlers(plugins: Plugins, services: Services) -> list[Any]:
    """Return the plug-ins' `IMessageHandler` objects. A failing factory is logged, or raises PluginError if settings are strict."""
    is_strict = services.settings.plugins.strict
    return [
        handler
        for factory in plugins.handler_factories
        for handler in factory_handlers(factory, restricted(services, factory.name), is_strict=is_strict)
    ]
