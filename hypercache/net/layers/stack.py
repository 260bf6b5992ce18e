"""Stack of frame layers. Sent frames pass down through all layers, and received frames pass up."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec
from twisted.internet.interfaces import IReactorTime
from zope.interface import implementer

from hypercache.errors import WireError
from hypercache.interfaces import IFrameLayer

if TYPE_CHECKING:
    from collections.abc import Iterable


Frame = tuple[int, bytes]
"""Type and payload."""


class RefusedFrame(msgspec.Struct, frozen=True):
    """A received frame that a layer rejected. It is passed up instead of the frame, and the sender gets an error.

    Attributes:
        frame: the rejected frame.
        code: the error code.
        text: the error message.
        retry_after_ms: how long the sender should wait before retrying; 0 if unspecified.
    """

    frame: Frame
    code: int
    text: str
    retry_after_ms: int = 0


def _always_member() -> bool:
    return True


def _reraise(error: WireError) -> None:
    raise error


class LinkView(msgspec.Struct, frozen=True):
    """The view of a link that layers get: its properties and the actions that they may take.

    Attributes:
        dialled: whether this side opened the connection.
        extended: the handshake negotiated version 0x02.
        node_id: the peer's node id; 0 while unknown.
        capabilities: the capability bits that both sides have.
        keys: the signing key and the verification key, or None.
        max_frame: the largest payload that both sides accept, in bytes.
        clock: the reactor, for ``seconds()`` and ``callLater``.
        pause: pauses reading. Calls nest: each needs a matching ``resume``.
        resume: undoes one ``pause``.
        is_member: returns whether the peer is a cluster member, which may change while the link is open.
        fail: closes the link. A layer that passes frames up from a timer calls it with any resulting WireError.
        address: the peer's address.
    """

    dialled: bool
    extended: bool
    node_id: int
    capabilities: int
    keys: tuple[bytes, bytes] | None
    max_frame: int
    clock: IReactorTime
    pause: Callable[[], None]
    resume: Callable[[], None]
    is_member: Callable[[], bool] = _always_member
    fail: Callable[[WireError], None] = _reraise
    address: str = "?"


@implementer(IFrameLayer)
class FrameLayer:
    """Base class for layers. It passes frames through unchanged."""

    above: Any  # the next layer towards the handlers, which receives incoming frames
    below: Any  # the next layer towards the socket, which sends outgoing frames

    def send(self, frames: list[Frame]) -> None:
        """Pass outgoing frames down."""
        self.below.send(frames)

    def receive(self, frames: list[Any]) -> None:
        """Pass incoming frames up."""
        self.above.receive(frames)

    def close(self) -> None:
        """Release resources when the link is lost. The base class has none."""


class _End:
    """Terminates both ends of a stack and hands the frames to the link."""

    def __init__(self, send: Callable[[list[Frame]], None], receive: Callable[[list[Any]], None]) -> None:
        self.send = send
        self.receive = receive


class Stack:
    """The layers of one link. ``write`` receives the output of the lowest layer, ``handle`` that of the highest."""

    def __init__(self, layers: Iterable[Any], *, write: Callable[[list[Frame]], None], handle: Callable[[list[Any]], None]) -> None:
        end: Any = _End(write, handle)
        self._layers = list(layers)
        below = end
        for layer in self._layers:
            layer.below = below
            if below is not end:
                below.above = layer
            below = layer
        if self._layers:
            below.above = end
        self.send: Callable[[list[Frame]], None] = below.send  # entry point for one write, at the top
        # Entry point for one read, at the bottom.
        self.receive: Callable[[list[Any]], None] = self._layers[0].receive if self._layers else handle

    def __len__(self) -> int:
        return len(self._layers)

    def close(self) -> None:
        """Close all layers, because the link is lost."""
        for layer in self._layers:
            layer.close()
