"""Discovery, validation and loading of the plug-ins in `hypercache.plugins`."""

from hypercache.plugin_loader.loading import PluginInfo, Plugins, check_plugin_settings, complaint, load_plugins, log_plugins

__all__ = ["PluginInfo", "Plugins", "check_plugin_settings", "complaint", "load_plugins", "log_plugins"]
