"""Conversion of a handler's `HandlerError` to an error response, and of error responses to the caller's exception."""

from typing import TYPE_CHECKING

from hypercache.errors import DeadlineError, HandlerError, InternalError, RefusedError
from hypercache.net.peers._limits import HANDLER_ERROR_MAX_BYTES
from hypercache.net.peers.protocol_errors import FrameError
from hypercache.wire import ErrorCode

if TYPE_CHECKING:
    from hypercache.wire import Message
    from hypercache.wire.messages import GenericError


def shortened(text: str, max_bytes: int = HANDLER_ERROR_MAX_BYTES) -> str:
    """Return as much of an error text as fits into ``max_bytes`` of UTF-8; by default, into the smallest frame."""
    return text.encode(errors="replace")[:max_bytes].decode(errors="ignore")


def response_for(error: HandlerError, request: Message, *, extended: bool) -> GenericError:
    """Return the response that names the error's closest class among the request's ``ERRORS``."""
    cls = next((cls for cls in type(error).__mro__ if cls in request.ERRORS), HandlerError)
    text = shortened(f"{cls.__name__}: {error}")
    return FrameError(request.TYPE, ErrorCode.HANDLER_ERROR, text).error(extended=extended)


def exception_for(response: GenericError, declared: tuple[type[Exception], ...]) -> Exception:
    """Return the exception for an error response. The peer can select only a class in ``declared``."""
    if response.error_code == ErrorCode.INTERNAL_ERROR:
        return InternalError(response.error_code, response.message)
    if response.error_code == ErrorCode.CANCELLED:
        return DeadlineError("the request timed out")
    if response.error_code != ErrorCode.HANDLER_ERROR:
        return RefusedError(response.error_code, response.message)
    name, _, text = response.message.partition(": ")
    cls = next((cls for cls in declared if cls.__name__ == name and issubclass(cls, HandlerError)), HandlerError)
    # A subclass may have a constructor with other arguments.
    error = cls.__new__(cls)
    HandlerError.__init__(error, text)
    return error
