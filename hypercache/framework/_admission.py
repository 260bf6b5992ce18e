"""Validation of the plug-ins that links use. `hypercache.plugin_loader.validation` adds the other interfaces."""

import re
from collections import Counter, defaultdict
from inspect import iscoroutinefunction
from typing import TYPE_CHECKING, Any, Final

import msgspec
from zope.interface.exceptions import Invalid
from zope.interface.verify import verifyObject

from hypercache.config import PluginSettings
from hypercache.errors import PluginError, SchemaError
from hypercache.framework.plugin import handled_by, messages_of, section_of
from hypercache.interfaces import IAuthProviderFactory, IFrameLayerFactory, IMessageHandlerFactory, IPluginClass
from hypercache.net.auth.providers import built_in_factories
from hypercache.net.layers.compression import CompressionFactory
from hypercache.net.layers.rate import RateFactory
from hypercache.net.layers.signing import SigningFactory
from hypercache.wire import SCHEMA, Message
from hypercache.wire.header import CUSTOM_TYPES
from hypercache.wire.message import check_type
from hypercache.wire.requests import KeyRequest, with_related

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

LINK_INTERFACES: Final = (IPluginClass, IMessageHandlerFactory, IAuthProviderFactory, IFrameLayerFactory)

PLUGIN_CAPABILITIES: Final = frozenset(1 << bit for bit in range(16, 32))
"""The Hello capability bits reserved for plug-ins. HyperCache uses the lower 16."""


class LinkAdmission:
    """Validates plug-ins, and holds the accepted ones.

    Attributes:
        schema: the built-in messages and those of the plug-ins.
        messages: the messages of the plug-ins.
        taken: the accepted plug-ins by interface, then by name.
        built_in: by interface, the names that HyperCache uses.
        rules: by interface, a function that checks a plug-in and returns what is taken.
    """

    def __init__(self) -> None:
        self.schema = SCHEMA
        self.messages: tuple[type[Message], ...] = ()
        self.taken: dict[Any, dict[str, Any]] = defaultdict(dict)
        self.built_in: dict[Any, frozenset[str]] = {
            IPluginClass: frozenset(PluginSettings.__struct_fields__),
            IAuthProviderFactory: frozenset(factory.name for factory in built_in_factories()),
            IFrameLayerFactory: frozenset(factory.name for factory in (SigningFactory, CompressionFactory, RateFactory)),
        }
        self.rules: dict[Any, Callable[[Any], Any]] = {
            IPluginClass: self._check_class,
            IMessageHandlerFactory: self._check_handler_factory,
            IFrameLayerFactory: self._check_layer,
        }
        self._modules: dict[tuple[Any, str], str] = {}
        self._capabilities: dict[int, str] = {}
        self._version = ""  # of the plug-in that is being admitted

    def admit(self, interface: Any, plugin: Any, module: str, version: str = "") -> None:
        """Accept a plug-in for an interface. Raises PluginError, with the reason, if it is invalid.

        ``version`` is that of its distribution, if any.
        """
        self._version = version
        try:
            verifyObject(interface, plugin)
            name = self._free_name(interface, plugin.name)
            taken = self.rules[interface](plugin) if interface in self.rules else plugin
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
        require(isinstance(name, str) and name, f"its name must be a string, not {name!r}")
        require(name not in self.built_in.get(interface, ()), f"the name {name!r} is built in")
        other = self._modules.get((interface, name))
        require(other is None, f"the name {name!r} is taken by {other}")
        return str(name)

    def _check_class(self, cls: Any) -> Any:
        require(
            re.fullmatch(r"[a-z][a-z0-9_]*", cls.name),
            f"the name {cls.name!r} must be a lower-case letter, then those, digits and _",
        )
        require(
            isinstance(cls.Settings, type) and issubclass(cls.Settings, msgspec.Struct), "its Settings must be a msgspec.Struct"
        )
        require(not isinstance(getattr(cls, "settings", None), type), "the class of its settings must be named Settings")
        section_of(cls)
        require(isinstance(cls.messages, tuple | list), f"its messages must be a tuple of classes, not {cls.messages!r}")
        for message, count in Counter(message for _, message, _ in handled_by(cls)).items():
            require(count == 1, f"it has {count} handlers of {message.__name__}")
        for method, message, _ in handled_by(cls):
            if issubclass(message, KeyRequest):
                require(message.key is not KeyRequest.key, f"{message.__name__} must define the method key")
                require(not iscoroutinefunction(getattr(cls, method)), f"{method} runs atomically at a key, so it cannot be async")
        handled = [message for _, message, _ in handled_by(cls)]
        for other in self.taken[IPluginClass].values():
            for _, message, _ in handled_by(other):
                require(message not in handled, f"the plug-in {other.name} handles {message.__name__} too")
        self._add_messages(cls, messages_of(cls), handled)
        return cls

    def _check_handler_factory(self, factory: Any) -> Any:
        require(isinstance(factory.messages, tuple) and factory.messages, "its messages must be a non-empty tuple of classes")
        self._add_messages(factory, with_related(factory.messages))
        return factory

    def _add_messages(self, plugin: Any, messages: Sequence[Any], handled: Sequence[Any] = ()) -> None:
        for cls in messages:
            require(isinstance(cls, type) and issubclass(cls, Message), f"{cls!r} is not a subclass of hypercache.wire.Message")
            check_type(cls)
            require(cls.TYPE in CUSTOM_TYPES, f"{cls.__name__}: the type {cls.TYPE:#04x} is outside of 0x80 to 0xef")
        version = getattr(plugin, "version", "") or self._version or "(no version)"
        owner = f"{plugin.name} {version}"
        schema = self.schema.extended(messages, owner)
        schema.owners |= dict.fromkeys((cls.ID for cls in handled), owner)
        for cls in messages:
            unknown = cls.ANSWER >= 0 and not schema.of_type(cls.ANSWER)
            require(not unknown, f"{cls.__name__}: no message has the type {cls.ANSWER:#04x} of its answer")
        self.schema = schema
        self.messages = tuple(dict.fromkeys((*self.messages, *messages)))

    def _check_layer(self, factory: Any) -> Any:
        require(is_integer(factory.order), f"its order must be an integer, not {factory.order!r}")
        require(isinstance(factory.base_peers, bool), f"its base_peers must be True or False, not {factory.base_peers!r}")
        bit = factory.capability
        if bit != 0:
            require(bit in PLUGIN_CAPABILITIES, f"its capability must be 0 or one of the bits 16 to 31, not {bit!r}")
            other = self._capabilities.setdefault(bit, factory.name)
            require(other == factory.name, f"the layer {other!r} has its capability {bit:#x} already")
        return factory


def violation(interface: Any, error: Invalid) -> str:
    """Return, in one line, how an object violates its interface."""
    lacks = " ".join(str(error).split()).rpartition("has failed to implement interface ")[2]
    return f"it does not implement {interface.__name__}: {lacks.partition(': ')[2] or lacks}"


def require(condition: object, reason: str) -> None:
    """Raise PluginError with the reason, unless the condition is true."""
    if not condition:
        raise PluginError(reason)


def is_integer(value: object) -> bool:
    """Return whether a value is an integer, and not a Boolean."""
    return isinstance(value, int) and not isinstance(value, bool)
