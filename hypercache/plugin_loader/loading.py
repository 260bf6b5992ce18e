"""Loads the plug-in package into a `Plugins` registry."""

import sys
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.logger import Logger
from twisted.plugin import IPlugin
from zope.interface import classImplements

import hypercache.plugins
from hypercache.errors import PluginError
from hypercache.framework._link_plugins import check_sections
from hypercache.framework.discovery import BUNDLED, PluginModule, failure_line, plugin_modules
from hypercache.interfaces import (
    IAuditObserver,
    IAuthProviderFactory,
    IClientAuthenticatorFactory,
    IConflictResolver,
    IEvictionPolicy,
    IFrameLayerFactory,
    ILoaderFactory,
    IMessageHandlerFactory,
    IModuleDeclaration,
    IPluginClass,
    IRDBConverter,
    IRESPCommand,
    IStorageBackendFactory,
    IStorePluginFactory,
)
from hypercache.plugin_loader.validation import INTERFACES, Admission
from hypercache.resp.table import Command
from hypercache.store import EvictionPolicy
from hypercache.wire import SCHEMA, Message, Schema

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from hypercache.config import PluginSettings

_log = Logger()

# Makes `@command` functions plug-ins. It is declared here because the resp package must not import zope.
classImplements(Command, IPlugin, IRESPCommand)


class PluginInfo(msgspec.Struct, frozen=True):
    """Description of a plug-in, or of a module that yielded none."""

    name: str  # the module's name if the whole module failed
    interface: str  # empty if unknown
    module: str
    file: str
    # The distribution that installed it, and its version; empty if unknown.
    distribution: str
    version: str
    reason: str = ""  # why it is not loaded; empty if it is, or if the settings disable it


class Plugins(msgspec.Struct, frozen=True):
    """The plug-ins of a node."""

    found: tuple[PluginInfo, ...] = ()  # installed and loaded
    bundled: tuple[PluginInfo, ...] = ()  # the loaded modules of `BUNDLED`
    failed: tuple[PluginInfo, ...] = ()
    disabled: tuple[PluginInfo, ...] = ()  # disabled by the settings, or bundled and replaced by an installed one
    schema: Schema = SCHEMA  # built-in and plug-in messages
    messages: tuple[type[Message], ...] = ()  # plug-in messages only
    handler_factories: tuple[Any, ...] = ()  # `IMessageHandlerFactory` objects
    auth_providers: dict[str, Any] = {}  # `IAuthProviderFactory` objects, by name
    layers: tuple[Any, ...] = ()  # `IFrameLayerFactory` objects
    commands: tuple[Command, ...] = ()
    policies: dict[str, EvictionPolicy] = {}
    backends: dict[str, Any] = {}  # `IStorageBackendFactory` objects, by name
    loaders: dict[str, Any] = {}  # `ILoaderFactory` objects, by name
    resolvers: dict[str, Any] = {}  # `IConflictResolver` objects, by name
    modules: dict[str, int] = {}  # the versions of `IModuleDeclaration` objects, by name
    converters: tuple[Any, ...] = ()  # `IRDBConverter` objects
    store_plugins: dict[str, Any] = {}  # `IStorePluginFactory` objects, by name
    packages: frozenset[str] = frozenset()  # the modules in `hypercache.plugins` of `found`, and the packages of their code
    authenticators: dict[str, Any] = {}  # `IClientAuthenticatorFactory` objects, by name
    audit_observers: dict[str, Any] = {}  # `IAuditObserver` objects, by name
    classes: tuple[Any, ...] = ()  # the subclasses of `hypercache.Plugin`

    @property
    def capabilities(self) -> int:
        """The Hello capability bits of the frame layers."""
        bits = 0
        for layer in self.layers:
            bits |= layer.capability
        return bits


def load_plugins(settings: PluginSettings) -> Plugins:
    """Find, import and validate all plug-ins.

    They are loaded by module name, then in definition order. If two conflict, the first wins. Bundled modules come last.
    With strict settings, raises a PluginError that names all that failed.
    """
    findings = _Findings(settings.disabled)
    for module in sorted(plugin_modules(hypercache.plugins, settings.disabled), key=lambda module: module.name in BUNDLED):
        findings.add(module)
    if findings.failed and settings.strict:
        raise PluginError("; ".join(complaint(plugin) for plugin in findings.failed))
    admission = findings.admission
    taken = admission.taken
    return Plugins(
        found=tuple(findings.found),
        bundled=tuple(findings.bundled),
        failed=tuple(findings.failed),
        disabled=tuple(findings.disabled),
        schema=admission.schema,
        messages=admission.messages,
        handler_factories=tuple(taken[IMessageHandlerFactory].values()),
        auth_providers=taken[IAuthProviderFactory],
        layers=tuple(taken[IFrameLayerFactory].values()),
        commands=tuple(taken[IRESPCommand].values()),
        policies=taken[IEvictionPolicy],
        backends=taken[IStorageBackendFactory],
        loaders=taken[ILoaderFactory],
        resolvers=taken[IConflictResolver],
        modules=taken[IModuleDeclaration],
        converters=tuple(taken[IRDBConverter].values()),
        store_plugins=taken[IStorePluginFactory],
        packages=frozenset(findings.packages),
        authenticators=taken[IClientAuthenticatorFactory],
        audit_observers=taken[IAuditObserver],
        classes=tuple(taken[IPluginClass].values()),
    )


def check_plugin_settings(plugins: Plugins, settings: PluginSettings) -> list[str]:
    """Check the sections ``[plugins.NAME]``, and return warnings. Raises a ConfigurationError with one line for each error."""
    return check_sections(settings, plugins.classes, plugins.classes, may_be_others=bool(plugins.failed))


def complaint(plugin: PluginInfo) -> str:
    """Return a sentence that says why a plug-in is not loaded."""
    return failure_line(f"the plug-in {plugin.name} ({plugin.file}) is not loaded: {plugin.reason}", plugin.module)


def log_plugins(plugins: Plugins) -> None:
    """Log the plug-ins that were loaded and those that failed."""
    for plugin in plugins.found:
        _log.info("plug-in {name} ({interface}) from {module}", name=plugin.name, interface=plugin.interface, module=plugin.module)
    for plugin in plugins.disabled:
        if plugin.reason:
            _log.info("the plug-in {name} is not loaded: {reason}", name=plugin.name, reason=plugin.reason)
    for plugin in plugins.failed:
        _log.error("{complaint}", complaint=complaint(plugin))


class _Findings:
    """The results of loading so far."""

    def __init__(self, disabled_names: Collection[str]) -> None:
        self.admission = Admission()
        self.found: list[PluginInfo] = []
        self.bundled: list[PluginInfo] = []
        self.failed: list[PluginInfo] = []
        self.disabled: list[PluginInfo] = []
        self.packages: set[str] = set()
        self._disabled_names = disabled_names

    def add(self, module: PluginModule) -> None:
        if module.reason:
            self.failed.append(_described(module, reason=module.reason))
        elif module.namespace is None:
            self.disabled.append(_described(module))
        elif module.name in BUNDLED:
            self._add_bundled(module, list(_candidates(module.namespace)))
        else:
            candidates = list(_candidates(module.namespace))
            for name, candidate, interfaces in candidates:
                self._add_object(module, name, candidate, interfaces)
            if not candidates:
                reason = "it has no object that provides twisted.plugin.IPlugin, and no subclass of hypercache.Plugin"
                self.failed.append(_described(module, reason=reason))

    def _add_bundled(self, module: PluginModule, candidates: list[tuple[str, Any, list[Any]]]) -> None:
        """Add a bundled module's plug-ins, or none if an installed plug-in has one of their names: the two would not share data."""
        parts = [(name, candidate, interface) for name, candidate, interfaces in candidates for interface in interfaces]
        names = {(name, interface.__name__) for name, _, interface in parts}
        other = next((each for each in self.found if (each.name, each.interface) in names), None)
        if other is not None:
            self.disabled.append(_described(module, reason=f"{other.module} has its own {other.name}"))
            return
        for name, candidate, interface in parts:
            if name in self._disabled_names:
                self.disabled.append(_described(module, name, interface))
            else:
                self.admission.admit(interface, candidate, module.name)
        self.bundled.append(_described(module, interface=IRESPCommand))

    def _add_object(self, module: PluginModule, name: str, candidate: Any, interfaces: list[Any]) -> None:
        if name in self._disabled_names:
            self.disabled += [_described(module, name, interface) for interface in interfaces or [None]]
        elif not IPlugin.providedBy(candidate):
            self.failed.append(_described(module, name, interfaces[0], "it does not provide twisted.plugin.IPlugin"))
        elif not interfaces:
            self.failed.append(_described(module, name, reason="it provides no plug-in interface"))
        else:
            for interface in interfaces:
                try:
                    self.admission.admit(interface, candidate, module.name, module.version)
                except PluginError as error:
                    self.failed.append(_described(module, name, interface, str(error)))
                else:
                    self.found.append(_described(module, name, interface))
                    self.packages |= _packages_of(module, candidate)


def _packages_of(module: PluginModule, plugin: Any) -> set[str]:
    """Return the names of a plug-in's module, and of the top-level packages that implement it."""
    sources = (getattr(each, "__module__", None) for each in (plugin, getattr(plugin, "function", None)))
    packages = {each.partition(".")[0] for each in sources if isinstance(each, str)}
    return {module.name.removeprefix("hypercache.plugins."), *packages} - {"hypercache", "twisted", *sys.stdlib_module_names}


def _candidates(namespace: dict[str, Any]) -> Iterator[tuple[str, Any, list[Any]]]:
    """Yield the name, object and interfaces of each plug-in candidate in a module, once per object."""
    seen: set[int] = set()
    for attribute, candidate in list(namespace.items()):
        interfaces = [interface for interface in INTERFACES if interface.providedBy(candidate)]
        if not (interfaces or IPlugin.providedBy(candidate)) or id(candidate) in seen:
            continue
        # A subcommand is registered with its container, and a module may import built-in commands to call them.
        if isinstance(candidate, Command) and (
            "|" in candidate.name or candidate.function.__module__.startswith("hypercache.resp.")
        ):
            continue
        seen.add(id(candidate))
        yield _name_of(candidate) or attribute, candidate, interfaces


def _name_of(candidate: Any) -> str:
    try:
        name = candidate.name
    except Exception:  # noqa: BLE001 - a property may raise anything
        return ""
    return name if isinstance(name, str) else ""


def _described(module: PluginModule, name: str = "", interface: Any = None, reason: str = "") -> PluginInfo:
    return PluginInfo(
        name or module.name.rpartition(".")[2],
        interface.__name__ if interface is not None else "",
        module.name,
        module.file,
        module.distribution,
        module.version,
        reason,
    )
