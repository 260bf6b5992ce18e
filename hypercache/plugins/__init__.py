"""The plug-in package. A distribution adds plug-ins by shipping a module in its own ``hypercache/plugins`` folder.

That folder must have no ``__init__.py``. A plug-in is an object in such a module that provides `twisted.plugin.IPlugin` and one of
the interfaces in `hypercache.interfaces` (docs/guide/plugins.md).
"""

from twisted.plugin import pluginPackagePaths

__path__.extend(pluginPackagePaths(__name__))

__all__: list[str] = []
