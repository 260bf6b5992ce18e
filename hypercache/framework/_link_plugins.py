"""The plug-ins of a program: those that it passes, and the installed auth providers and frame layers."""

import sys
from contextlib import suppress
from functools import cache
from importlib import import_module, metadata
from typing import TYPE_CHECKING, Any

from twisted.logger import Logger
from twisted.plugin import IPlugin

from hypercache.config._plugin_sections import check_names
from hypercache.errors import ConfigurationError, PluginError
from hypercache.framework._admission import LINK_INTERFACES, LinkAdmission
from hypercache.framework.discovery import BUNDLED, failure_line, plugin_modules
from hypercache.framework.plugin import Plugin, section_of
from hypercache.interfaces import IAuthProviderFactory, IFrameLayerFactory, IPluginClass

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.config import PluginSettings

_log = Logger()


def admit_for_program(plugins: Iterable[Any], settings: PluginSettings) -> LinkAdmission:
    """Return the plug-ins of a program. Raises PluginError for an invalid one, and ConfigurationError for bad settings."""
    admission = LinkAdmission()
    for plugin in plugins:
        interfaces = [each for each in LINK_INTERFACES if each.providedBy(plugin)]
        if not interfaces:
            raise PluginError(f"{plugin!r} is no subclass of Plugin, and no factory of handlers, auth providers or frame layers")
        for interface in interfaces:
            try:
                admission.admit(interface, plugin, plugin.__module__, version_of(plugin.__module__))
            except PluginError as error:
                raise PluginError(f"the plug-in {getattr(plugin, 'name', plugin)} is not loaded: {error}") from None
    installed, errors = installed_plugins(settings)
    for plugin in installed:
        for interface in (IAuthProviderFactory, IFrameLayerFactory):
            # One that the program has passed takes precedence.
            if interface.providedBy(plugin) and getattr(plugin, "name", None) not in admission.taken[interface]:
                try:
                    admission.admit(interface, plugin, plugin.__module__)
                except PluginError as error:
                    name = str(getattr(plugin, "name", "") or plugin.__module__)
                    errors.append(failure_line(f"a plug-in of {plugin.__module__} is not loaded: {error}", name))
    if errors and settings.strict:
        raise PluginError("; ".join(errors))
    for each in errors:
        _log.error("{complaint}", complaint=each)
    # An auth provider may read the settings of a plug-in that the program does not run.
    known = [*admission.taken[IPluginClass].values(), *valid_classes(installed)]
    for warning in check_sections(settings, known, admission.taken[IPluginClass].values(), may_be_others=True):
        _log.warn("{warning}", warning=warning)
    return admission


def installed_plugins(settings: PluginSettings) -> tuple[list[Any], list[str]]:
    """Return the objects of the installed plug-in modules, and the errors of those that cannot be imported."""
    package = import_module("hypercache.plugins")
    skipped = [*settings.disabled, *(name.rpartition(".")[2] for name in BUNDLED)]
    modules = plugin_modules(package, skipped, with_versions=False)
    objects = {id(each): each for module in modules for each in (module.namespace or {}).values() if IPlugin.providedBy(each)}
    failed = [each for each in modules if each.reason]
    errors = [failure_line(f"the plug-in {each.name} ({each.file}) is not loaded: {each.reason}", each.name) for each in failed]
    return [each for each in objects.values() if getattr(each, "name", None) not in settings.disabled], errors


def valid_classes(plugins: Iterable[Any]) -> list[type[Plugin]]:
    """Return the subclasses of `Plugin` among some plug-ins that a node would load."""
    admission = LinkAdmission()
    for plugin in filter(IPluginClass.providedBy, plugins):
        with suppress(PluginError):
            admission.admit(IPluginClass, plugin, plugin.__module__)
    return list(admission.taken[IPluginClass].values())


def check_sections(
    settings: PluginSettings, known: Iterable[type[Plugin]], used: Iterable[type[Plugin]], *, may_be_others: bool
) -> list[str]:
    """Check the names under ``[plugins]`` against the ``known`` plug-ins, and the values of the ``used`` ones. Return warnings.

    ``may_be_others`` says that a section may belong to a plug-in that is not loaded. Raises a ConfigurationError with one line
    for each error.
    """
    errors, warnings = [], []
    try:
        warnings = check_names(settings, map(section_of, known), is_complete=not (may_be_others or settings.disabled))
    except ConfigurationError as error:
        errors.append(str(error))
    for cls in used:
        try:
            section_of(cls).parse(settings)
        except ConfigurationError as error:
            errors.append(str(error))
    if errors:
        raise ConfigurationError("\n".join(errors))
    return warnings


def version_of(module: str) -> str:
    """Return the version of a module's top-level package; empty if it has none, or is only a file in `hypercache.plugins`."""
    package = module.partition(".")[0]
    if package == "hypercache":
        return ""
    return _installed_version(package) or str(getattr(sys.modules.get(package), "__version__", ""))


@cache
def _installed_version(package: str) -> str:
    try:
        return metadata.version(package)
    except metadata.PackageNotFoundError:
        return ""
