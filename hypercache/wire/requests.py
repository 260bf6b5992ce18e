"""The base classes of requests, which declare what their handlers send back."""

from typing import TYPE_CHECKING, Any, ClassVar, Never, Self, TypeVar, get_args, get_origin

from hypercache.errors import SchemaError
from hypercache.wire.message import Message


def _declared_classes(cls: type[Message], base: type[Message]) -> tuple[type[Message], ...]:
    """Return the message classes among the type arguments of a class's base. Raises SchemaError for any other argument."""
    bases = [each for each in vars(cls).get("__orig_bases__", ()) if issubclass(get_origin(each) or object, base)]
    arguments = [each for argument in (get_args(bases[0]) if bases else ()) for each in _members(argument, base)]
    classes = tuple(each for each in arguments if each is not Never and not isinstance(each, TypeVar))
    for each in classes:
        if not (isinstance(each, type) and issubclass(each, Message)):
            raise SchemaError(f"{cls.__name__}: {each!r} must be a subclass of Message, which is defined before {cls.__name__}")
    return classes


def _members(argument: Any, base: type[Message]) -> tuple[Any, ...]:
    return (get_args(argument) or (argument,)) if base.OPENS_STREAM else (argument,)


class Request[ResponseT: Message](Message, frozen=True):
    """A message that gets one response, as in ``class Shout(Request[Shouted], frozen=True)``."""

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        for response in _declared_classes(cls, Request):
            cls.RESPONSE, cls.ANSWER = response, response.TYPE

    if TYPE_CHECKING:

        @classmethod
        def request_types(cls) -> tuple[list[Self], list[ResponseT]]:
            """Show both types to `hypercache.handles`."""


class KeyRequest[ResponseT: Message](Request[ResponseT], frozen=True):
    """A request that is handled at the primary of its key, atomically and once.

    Attributes:
        STORE: the name of the store that has the key.
    """

    STORE: ClassVar[str] = "default"

    def key(self) -> str | bytes:
        """Return the key. Each subclass must define this."""
        raise NotImplementedError

    if TYPE_CHECKING:

        @classmethod
        def key_request_types(cls) -> tuple[list[Self], list[ResponseT]]:
            """Show both types to `hypercache.handles`."""


class StreamRequest[DownT: Message, UpT: Message = Never](Message, frozen=True):
    """A message that opens a stream. The handler sends ``DownT``, and the caller sends ``UpT``. Either may be a union.

    Attributes:
        ITEMS: the classes of the stream's messages.
    """

    OPENS_STREAM = True
    ITEMS: ClassVar[tuple[type[Message], ...]] = ()

    def __init_subclass__(cls, **options: Any) -> None:
        super().__init_subclass__(**options)
        cls.ITEMS = _declared_classes(cls, StreamRequest) or cls.ITEMS

    if TYPE_CHECKING:

        @classmethod
        def stream_types(cls) -> tuple[list[Self], list[DownT], list[UpT]]:
            """Show the three types to `hypercache.handles`."""


def with_related(messages: Any) -> tuple[type[Message], ...]:
    """Return some classes of messages, and those of their responses and streams, each once."""
    related = (each for cls in messages for each in (cls, getattr(cls, "RESPONSE", None), *getattr(cls, "ITEMS", ())))
    return tuple(dict.fromkeys(each for each in related if each is not None))
