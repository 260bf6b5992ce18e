"""Plug-in validation: each must satisfy its interface, and not conflict with built-in names or earlier plug-ins."""

from __future__ import annotations

import re
from math import inf
from typing import TYPE_CHECKING, Any, Final

from zope.interface.exceptions import Invalid
from zope.interface.verify import verifyObject

from hypercache.access._factories import TokenAuthenticatorFactory
from hypercache.changes.version_vectors import LaterStamp
from hypercache.cluster_state.definitions import is_resolver_name
from hypercache.errors import PluginError, SchemaError
from hypercache.interfaces import (
    IAsyncCommand,
    IAuditObserver,
    IAuthProviderFactory,
    IClientAuthenticatorFactory,
    IConflictResolver,
    IEvictionPolicy,
    IFrameLayerFactory,
    ILoaderFactory,
    IMessageHandlerFactory,
    IModuleDeclaration,
    IRDBConverter,
    IRESPCommand,
    IScatterGatherCommand,
    IStorageBackendFactory,
    IStorePluginFactory,
)
from hypercache.net.auth.providers import built_in_factories
from hypercache.net.layers.compression import CompressionFactory
from hypercache.net.layers.rate import RateFactory
from hypercache.net.layers.signing import SigningFactory
from hypercache.resp import built_in_commands
from hypercache.resp.table import ANY_CHANGE, Blocks, Command, Needs, default_timeout
from hypercache.storage_tier.backends.registry import built_in_backends
from hypercache.store import built_in_policies
from hypercache.store.eviction import REDIS_NAMES
from hypercache.values.rdb import OWN_MODULE_TYPE
from hypercache.wire import SCHEMA, Message

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

INTERFACES: Final = (
    IMessageHandlerFactory,
    IAuthProviderFactory,
    IFrameLayerFactory,
    IRESPCommand,
    IEvictionPolicy,
    ILoaderFactory,
    IStorageBackendFactory,
    IConflictResolver,
    IStorePluginFactory,
    IModuleDeclaration,
    IRDBConverter,
    IClientAuthenticatorFactory,
    IAuditObserver,
)
"""The interfaces that a plug-in may provide."""

PLUGIN_TYPES: Final = range(0x80, 0xF0)
"""The message types reserved for plug-ins (wire-protocol.md, section 4)."""

PLUGIN_CAPABILITIES: Final = frozenset(1 << bit for bit in range(16, 32))
"""The Hello capability bits reserved for plug-ins. HyperCache uses the lower 16."""

REPLACEABLE_NAMES: Final[Mapping[str, frozenset[str]]] = {
    IRESPCommand.__name__: frozenset(
        ("commandlog", "delex", "delifeq", "digest", "hotkeys", "msetex", "sentinel", "waitaof", "xackdel", "xdelex")
    ),
    IEvictionPolicy.__name__: frozenset(("s3fifo",)),
}
"""By interface, the built-in names that were free in release c86b21b. An installed plug-in keeps such a name. Add each new one."""

_BUILT_IN_TYPES: Final = ("string", "list", "set", "zset", "hash", "stream")

_BUILT_IN_NAMES: Final[Mapping[Any, frozenset[str]]] = {
    IMessageHandlerFactory: frozenset(),
    IAuthProviderFactory: frozenset(factory.name for factory in built_in_factories()),
    IFrameLayerFactory: frozenset(factory.name for factory in (SigningFactory, CompressionFactory, RateFactory)),
    IRESPCommand: frozenset(built_in_commands().commands),
    IEvictionPolicy: frozenset((*built_in_policies(), *REDIS_NAMES)),
    IStorageBackendFactory: frozenset(factory.name for factory in built_in_backends()),
    ILoaderFactory: frozenset(),
    IModuleDeclaration: frozenset(),
    IRDBConverter: frozenset((OWN_MODULE_TYPE,)),
    IStorePluginFactory: frozenset(),
    IConflictResolver: frozenset((LaterStamp.name,)),
    IClientAuthenticatorFactory: frozenset((TokenAuthenticatorFactory.name,)),
    IAuditObserver: frozenset(),
}


class Admission:
    """Validates plug-ins, and holds the accepted ones."""

    def __init__(self) -> None:
        self.schema = SCHEMA  # built-in and plug-in messages
        self.messages: tuple[type[Message], ...] = ()  # plug-in messages only
        # By interface, then by name. Commands are converted to `Command`.
        self.taken: dict[Any, dict[str, Any]] = {interface: {} for interface in INTERFACES}
        self._modules: dict[tuple[Any, str], str] = {}
        self._capabilities: dict[int, str] = {}
        self._version = ""  # of the plug-in that is being admitted

    def admit(self, interface: Any, plugin: Any, module: str, version: str = "") -> None:
        """Accept a plug-in for one of `INTERFACES`. Raises PluginError, with the reason, if it is invalid.

        ``version`` is that of its distribution, if any.
        """
        self._version = version
        try:
            verifyObject(interface, plugin)
            name = self._free_name(interface, plugin.name)
            taken = _RULES[interface](self, plugin)
        except Invalid as error:
            raise PluginError(violation(interface, error)) from None
        except SchemaError as error:
            raise PluginError(str(error)) from None
        except PluginError:
            raise
        except Exception as error:  # noqa: BLE001 - a property may raise anything
            raise PluginError(f"inspecting it failed: {type(error).__name__}: {error}") from None
        self.taken[interface][name] = taken
        self._modules[interface, name] = module

    def _free_name(self, interface: Any, name: Any) -> str:
        _require(isinstance(name, str) and name, f"its name must be a string, not {name!r}")
        is_replaceable = name in REPLACEABLE_NAMES.get(interface.__name__, ())
        _require(is_replaceable or name not in _BUILT_IN_NAMES[interface], f"the name {name!r} is built in")
        other = self._modules.get((interface, name))
        _require(other is None, f"the name {name!r} is taken by {other}")
        return str(name)

    def _check_messages(self, factory: Any) -> Any:
        messages = factory.messages
        _require(isinstance(messages, tuple) and messages, "its messages must be a non-empty tuple of classes")
        for cls in messages:
            _require(isinstance(cls, type) and issubclass(cls, Message), f"{cls!r} is not a subclass of hypercache.wire.Message")
            _require(
                cls.TYPE in PLUGIN_TYPES,
                f"{cls.__name__}: the type {cls.TYPE:#04x} is outside of {PLUGIN_TYPES[0]:#04x} to {PLUGIN_TYPES[-1]:#04x}",
            )
        version = getattr(factory, "version", "") or self._version or "(no version)"
        schema = self.schema.extended(messages, f"{factory.name} {version}")
        for cls in messages:
            unknown = cls.ANSWER >= 0 and schema.by_type(cls.ANSWER) is None
            _require(not unknown, f"{cls.__name__}: no message has the type {cls.ANSWER:#04x} of its answer")
        self.schema = schema
        self.messages += messages
        return factory

    def _check_layer(self, factory: Any) -> Any:
        _require(_is_integer(factory.order), f"its order must be an integer, not {factory.order!r}")
        _require(isinstance(factory.base_peers, bool), f"its base_peers must be True or False, not {factory.base_peers!r}")
        bit = factory.capability
        if bit != 0:
            _require(bit in PLUGIN_CAPABILITIES, f"its capability must be 0 or one of the bits 16 to 31, not {bit!r}")
            other = self._capabilities.setdefault(bit, factory.name)
            _require(other == factory.name, f"the layer {other!r} has its capability {bit:#x} already")
        return factory

    def _check_command(self, plugin: Any) -> Command:
        name, arity, flags, keys = plugin.name, plugin.arity, plugin.flags, plugin.keys
        spelled_well = name.isascii() and name.isprintable() and name == name.lower() and not set(name) & set(" |")
        _require(spelled_well, f"the name {name!r} must be in lower case, without spaces and bars")
        _require(_is_integer(arity) and arity != 0, f"its arity must be a non-zero integer, not {arity!r}")
        _require(
            isinstance(flags, frozenset | set) and all(isinstance(flag, str) for flag in flags),
            f"its flags must be a set of strings, not {flags!r}",
        )
        _require(
            isinstance(keys, tuple) and len(keys) == 3 and all(map(_is_integer, keys)),
            f"its keys must be a tuple of three integers, not {keys!r}",
        )
        texts = (plugin.group, plugin.since, plugin.summary)
        _require(all(isinstance(text, str) for text in texts), "its group, since and summary must be strings")
        if isinstance(plugin, Command):
            needs = (plugin.needs, *plugin.options.values())
            _require(
                all(isinstance(each, Needs) for each in needs),
                f"its needs must be members of hypercache.resp.table.Needs: {needs!r}",
            )
            entry = plugin
        else:
            timeout = plugin.timeout if IAsyncCommand.providedBy(plugin) else default_timeout(plugin.function)
            shares = plugin.function if IScatterGatherCommand.providedBy(plugin) else None
            entry = Command(name, plugin.function, arity, frozenset(flags), keys, *texts, shares=shares, timeout=timeout)
        _require(not (entry.shares and keys[0]), "it applies to a whole store, but names keys")
        for each in (entry, *entry.subcommands.values()):
            if each.is_async or IAsyncCommand.providedBy(plugin):
                _check_async(each)
            if each.blocks is not None:
                _check_blocking(each)
        return entry

    def _accept(self, plugin: Any) -> Any:
        return plugin

    def _check_resolver(self, resolver: Any) -> Any:
        _require(
            is_resolver_name(resolver.name), f"the name {resolver.name!r} must be a letter, then letters, digits and any of _ . : -"
        )
        return resolver

    def _check_module(self, module: Any) -> int:
        name, version = module.name, module.version
        _require(re.fullmatch(r"[\w.-]+", name, re.ASCII), f"the name {name!r} must consist of letters, digits and any of _ . -")
        _require(_is_integer(version) and 0 <= version < 1 << 31, f"its version must be an integer such as 10203, not {version!r}")
        return int(version)

    def _check_converter(self, converter: Any) -> Any:
        name, type_name = converter.name, converter.type_name
        _require(re.fullmatch(r"[\w-]{9}", name, re.ASCII), f"the name {name!r} must have 9 letters, digits and any of _ -")
        _require(isinstance(type_name, str) and type_name, f"its type_name must be a string, not {type_name!r}")
        taken = {*_BUILT_IN_TYPES, *(each.type_name for each in self.taken[IRDBConverter].values())}
        _require(type_name not in taken, f"the type {type_name!r} already has an RDB format")
        return converter

    def _check_policy(self, policy: Any) -> Any:
        for flag in ("evicts", "volatile_only", "counts_uses"):
            value = getattr(policy, flag)
            _require(isinstance(value, bool), f"its {flag} must be True or False, not {value!r}")
        return policy


def _check_async(entry: Command) -> None:
    timeout = entry.timeout
    _require(isinstance(timeout, int | float) and 0 < timeout < inf, f"its timeout must be a positive number, not {timeout!r}")
    others = [name for name in ("steps", "blocks", "answers_later", "runs_script", "flushes") if getattr(entry, name)]
    _require(not others, f"an asynchronous command cannot declare {', '.join(others)}")
    _require(not (entry.shares and entry.touches_session), "a scatter/gather command needs the flag readonly or write")


def _check_blocking(entry: Command) -> None:
    blocks = entry.blocks
    _require(isinstance(blocks, Blocks), f"its blocks must come from hypercache.resp.blocking.until_changed, not {blocks!r}")
    if blocks is not None and blocks.kind == ANY_CHANGE:
        _require(entry.has_keys and not entry.touches_session, "a blocking command needs keys, and the flag readonly or write")
        _require(entry.joiner is None, "a blocking command cannot declare a joiner")


def violation(interface: Any, error: Invalid) -> str:
    """Return, in one line, how an object violates its interface."""
    lacks = " ".join(str(error).split()).rpartition("has failed to implement interface ")[2]
    return f"it does not implement {interface.__name__}: {lacks.partition(': ')[2] or lacks}"


_RULES: Final[Mapping[Any, Callable[[Admission, Any], Any]]] = {
    IMessageHandlerFactory: Admission._check_messages,
    IAuthProviderFactory: Admission._accept,
    IFrameLayerFactory: Admission._check_layer,
    IRESPCommand: Admission._check_command,
    IEvictionPolicy: Admission._check_policy,
    IStorageBackendFactory: Admission._accept,
    ILoaderFactory: Admission._accept,
    IModuleDeclaration: Admission._check_module,
    IRDBConverter: Admission._check_converter,
    IStorePluginFactory: Admission._accept,
    IConflictResolver: Admission._check_resolver,
    IClientAuthenticatorFactory: Admission._accept,
    IAuditObserver: Admission._accept,
}


def _require(condition: object, reason: str) -> None:
    if not condition:
        raise PluginError(reason)


def _is_integer(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)
