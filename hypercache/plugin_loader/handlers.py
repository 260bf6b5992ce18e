"""Creation of the message handlers of plug-ins."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import msgspec
from twisted.logger import Logger
from zope.interface.exceptions import Invalid
from zope.interface.verify import verifyObject

from hypercache._hook_results import finished
from hypercache.errors import PluginError
from hypercache.interfaces import IMessageHandler
from hypercache.plugin_loader.stores import RestrictedKeyspace
from hypercache.plugin_loader.validation import violation

if TYPE_CHECKING:
    from hypercache.net.services import Services
    from hypercache.plugin_loader.loading import Plugins

_log = Logger()


def plugin_handlers(plugins: Plugins, services: Services) -> list[Any]:
    """Return the plug-ins' `IMessageHandler` objects. A failing factory is logged, or raises PluginError if settings are strict."""
    handlers: list[Any] = []
    for factory in plugins.handler_factories:
        try:
            handlers += _checked_handlers(factory, services)
        except Exception as error:
            detail = str(error) if isinstance(error, PluginError) else f"{type(error).__name__}: {error}"
            reason = f"the plug-in {factory.name} failed to create its handlers: {detail}"
            if services.settings.plugins.strict:
                raise PluginError(reason) from error
            _log.failure("{reason}", reason=reason)
    return handlers


def _checked_handlers(factory: Any, services: Services) -> list[Any]:
    keyspace: Any = RestrictedKeyspace(services.keyspace, factory.name)
    handlers = list(finished(factory.handlers(msgspec.structs.replace(services, keyspace=keyspace)), may_yield=True))
    free = {cls.TYPE for cls in factory.messages}
    for handler in handlers:
        try:
            verifyObject(IMessageHandler, handler)
        except Invalid as error:
            raise PluginError(violation(IMessageHandler, error)) from None
        if not handler.requires_auth and handler.requires_auth != 0:
            raise PluginError(f"requires_auth must be True or False, not {handler.requires_auth!r}")
        if handler.message_type not in free:
            raise PluginError(f"the type {handler.message_type:#04x} is not one of its message types, or already has a handler")
        free.remove(handler.message_type)
    return handlers
