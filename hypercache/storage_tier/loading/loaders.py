"""Lookup of the configured loader plug-in."""

from typing import TYPE_CHECKING, Any

from zope.interface.exceptions import Invalid
from zope.interface.verify import verifyObject

from hypercache.config.choices import choose
from hypercache.errors import PluginError
from hypercache.interfaces import ILoader

if TYPE_CHECKING:
    from collections.abc import Mapping

    from hypercache.config import Settings
    from hypercache.net.reactor.interfaces import IReactor


def loader_named(settings: Settings, factories: Mapping[str, Any], reactor: IReactor) -> Any:
    """Return the `ILoader` that ``loading.loader`` names, or None if it is not set.

    Raises ConfigurationError if the name is unknown or the settings are incomplete, and PluginError if the factory does not return
    an `ILoader`.
    """
    name = settings.loading.loader
    if not name:
        return None
    loader = choose("loading.loader", name, factories).loader(settings, reactor)
    try:
        verifyObject(ILoader, loader)
    except Invalid as error:
        raise PluginError(f"the plug-in {name} did not return an ILoader: {' '.join(str(error).split())}") from None
    return loader
