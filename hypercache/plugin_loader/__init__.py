"""Discovery, validation and loading of the plug-ins in `hypercache.plugins`."""

from hypercache.plugin_loader.handlers import plugin_handlers
from hypercache.plugin_loader.loading import Plugin, Plugins, complaint, load_plugins, log_plugins

__all__ = ["Plugin", "Plugins", "complaint", "load_plugins", "log_plugins", "plugin_handlers"]
