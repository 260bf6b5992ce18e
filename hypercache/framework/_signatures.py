"""The types with which checkers compare a handler with its message, and find a plug-in's settings."""

from typing import TYPE_CHECKING, Protocol, overload

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable


class RequestClass[M, R](Protocol):
    """The class of a `hypercache.Request`. A type variable cannot have both the class and its response."""

    def request_types(self) -> tuple[list[M], list[R]]: ...


class KeyRequestClass[M, R](Protocol):
    """The class of a `hypercache.KeyRequest`."""

    def key_request_types(self) -> tuple[list[M], list[R]]: ...


class StreamClass[M, DownT, UpT](Protocol):
    """The class of a `hypercache.StreamRequest`."""

    def stream_types(self) -> tuple[list[M], list[DownT], list[UpT]]: ...


class SynchronousHandler[C, M, R](Protocol):
    """The decorator of a method that takes a context and a message, and returns the response."""

    def __call__[S](self, method: Callable[[S, C, M], R], /) -> Callable[[S, C, M], R]: ...


class Handler[C, M, R](Protocol):
    """The decorator of such a method that may also wait."""

    @overload
    def __call__[S](self, method: Callable[[S, C, M], Awaitable[R]], /) -> Callable[[S, C, M], Awaitable[R]]: ...
    @overload
    def __call__[S](self, method: Callable[[S, C, M], R], /) -> Callable[[S, C, M], R]: ...
    @overload
    def __call__[S](self, method: Callable[[S, C, M], R | Awaitable[R]], /) -> Callable[[S, C, M], R | Awaitable[R]]: ...


class HasSettings[SettingsT](Protocol):
    """A plug-in with a class ``Settings``."""

    @property
    def Settings(self) -> type[SettingsT]: ...
