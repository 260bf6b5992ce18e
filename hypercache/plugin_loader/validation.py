"""Plug-in validation: each must satisfy its interface, and not conflict with built-in names or earlier plug-ins."""

import re
from math import inf
from typing import TYPE_CHECKING, Any, Final

from hypercache.access._factories import TokenAuthenticatorFactory
from hypercache.changes.version_vectors import LaterStamp
from hypercache.cluster_state.definitions import is_resolver_name
from hypercache.framework._admission import LinkAdmission, is_integer, require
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
    IPluginClass,
    IRDBConverter,
    IRESPCommand,
    IScatterGatherCommand,
    IStorageBackendFactory,
    IStorePluginFactory,
)
from hypercache.resp import built_in_commands
from hypercache.resp.table import ANY_CHANGE, Blocks, Command, Needs, default_timeout
from hypercache.storage_tier.backends.registry import built_in_backends
from hypercache.store import built_in_policies
from hypercache.store.eviction import REDIS_NAMES
from hypercache.values.rdb import OWN_MODULE_TYPE

if TYPE_CHECKING:
    from collections.abc import Mapping

INTERFACES: Final = (
    IPluginClass,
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

_BUILT_IN_TYPES: Final = ("string", "list", "set", "zset", "hash", "stream")

_BUILT_IN_NAMES: Final[Mapping[Any, frozenset[str]]] = {
    IRESPCommand: frozenset(built_in_commands().commands),
    IEvictionPolicy: frozenset((*built_in_policies(), *REDIS_NAMES)),
    IStorageBackendFactory: frozenset(factory.name for factory in built_in_backends()),
    IRDBConverter: frozenset((OWN_MODULE_TYPE,)),
    IConflictResolver: frozenset((LaterStamp.name,)),
    IClientAuthenticatorFactory: frozenset((TokenAuthenticatorFactory.name,)),
}


class Admission(LinkAdmission):
    """Validates plug-ins of all interfaces, and holds the accepted ones."""

    def __init__(self) -> None:
        super().__init__()
        self.built_in |= _BUILT_IN_NAMES
        self.rules |= {
            IRESPCommand: self._check_command,
            IEvictionPolicy: self._check_policy,
            IConflictResolver: self._check_resolver,
            IModuleDeclaration: self._check_module,
            IRDBConverter: self._check_converter,
        }

    def _check_command(self, plugin: Any) -> Command:
        name, arity, flags, keys = plugin.name, plugin.arity, plugin.flags, plugin.keys
        spelled_well = name.isascii() and name.isprintable() and name == name.lower() and not set(name) & set(" |")
        require(spelled_well, f"the name {name!r} must be in lower case, without spaces and bars")
        require(is_integer(arity) and arity != 0, f"its arity must be a non-zero integer, not {arity!r}")
        require(
            isinstance(flags, frozenset | set) and all(isinstance(flag, str) for flag in flags),
            f"its flags must be a set of strings, not {flags!r}",
        )
        require(
            isinstance(keys, tuple) and len(keys) == 3 and all(map(is_integer, keys)),
            f"its keys must be a tuple of three integers, not {keys!r}",
        )
        texts = (plugin.group, plugin.since, plugin.summary)
        require(all(isinstance(text, str) for text in texts), "its group, since and summary must be strings")
        if isinstance(plugin, Command):
            needs = (plugin.needs, *plugin.options.values())
            require(
                all(isinstance(each, Needs) for each in needs),
                f"its needs must be members of hypercache.resp.table.Needs: {needs!r}",
            )
            entry = plugin
        else:
            timeout = plugin.timeout if IAsyncCommand.providedBy(plugin) else default_timeout(plugin.function)
            shares = plugin.function if IScatterGatherCommand.providedBy(plugin) else None
            entry = Command(name, plugin.function, arity, frozenset(flags), keys, *texts, shares=shares, timeout=timeout)
        require(not (entry.shares and keys[0]), "it applies to a whole store, but names keys")
        for each in (entry, *entry.subcommands.values()):
            if each.is_async or IAsyncCommand.providedBy(plugin):
                _check_async(each)
            if each.blocks is not None:
                _check_blocking(each)
        return entry

    def _check_resolver(self, resolver: Any) -> Any:
        require(
            is_resolver_name(resolver.name), f"the name {resolver.name!r} must be a letter, then letters, digits and any of _ . : -"
        )
        return resolver

    def _check_module(self, module: Any) -> int:
        name, version = module.name, module.version
        require(re.fullmatch(r"[\w.-]+", name, re.ASCII), f"the name {name!r} must consist of letters, digits and any of _ . -")
        require(is_integer(version) and 0 <= version < 1 << 31, f"its version must be an integer such as 10203, not {version!r}")
        return int(version)

    def _check_converter(self, converter: Any) -> Any:
        name, type_name = converter.name, converter.type_name
        require(re.fullmatch(r"[\w-]{9}", name, re.ASCII), f"the name {name!r} must have 9 letters, digits and any of _ -")
        require(isinstance(type_name, str) and type_name, f"its type_name must be a string, not {type_name!r}")
        taken = {*_BUILT_IN_TYPES, *(each.type_name for each in self.taken[IRDBConverter].values())}
        require(type_name not in taken, f"the type {type_name!r} already has an RDB format")
        return converter

    def _check_policy(self, policy: Any) -> Any:
        for flag in ("evicts", "volatile_only", "counts_uses"):
            value = getattr(policy, flag)
            require(isinstance(value, bool), f"its {flag} must be True or False, not {value!r}")
        return policy


def _check_async(entry: Command) -> None:
    timeout = entry.timeout
    require(isinstance(timeout, int | float) and 0 < timeout < inf, f"its timeout must be a positive number, not {timeout!r}")
    others = [name for name in ("steps", "blocks", "answers_later", "runs_script", "flushes") if getattr(entry, name)]
    require(not others, f"an asynchronous command cannot declare {', '.join(others)}")
    require(not (entry.shares and entry.touches_session), "a scatter/gather command needs the flag readonly or write")


def _check_blocking(entry: Command) -> None:
    blocks = entry.blocks
    require(isinstance(blocks, Blocks), f"its blocks must come from hypercache.resp.blocking.until_changed, not {blocks!r}")
    if blocks is not None and blocks.kind == ANY_CHANGE:
        require(entry.has_keys and not entry.touches_session, "a blocking command needs keys, and the flag readonly or write")
        require(entry.joiner is None, "a blocking command cannot declare a joiner")
