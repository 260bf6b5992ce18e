"""Connects a link to its stack of frame layers."""

from typing import TYPE_CHECKING, Any

from hypercache.net.layers.stack import LinkView, Stack
from hypercache.net.peers.write_queue import encode_frames, split_encoded

if TYPE_CHECKING:
    from hypercache.net.peers.protocol import PeerLink
    from hypercache.wire.events import Frame


class LayerPipeline:
    """The frame layer pipeline of one link. It is empty until the link is established, or if no layer applies."""

    __slots__ = ("_collected", "_link", "_stack")

    def __init__(self, link: PeerLink) -> None:
        self._link = link
        self._stack: Stack | None = None
        # Collects the output of the lowest layer during `send`.
        self._collected: list[Any] | None = None

    def build(self, version: int, keys: tuple[bytes, bytes] | None, max_frame: int) -> None:
        """Build the stack from the layers that apply to the link.

        Args:
            version: the link's frame version.
            keys: the signing key and the verification key; None for unsigned frames.
            max_frame: the largest payload that both sides accept, in bytes.

        Raises:
            AuthenticationError: a mandatory layer is unavailable.
        """
        link = self._link
        view = LinkView(
            dialled=link.dialled,
            extended=link.extended,
            node_id=link.node_id,
            capabilities=int(link.capabilities),
            keys=keys,
            max_frame=max_frame,
            clock=link.factory.clock,
            pause=link.pause_reading,
            resume=link.resume_reading,
            is_member=lambda: link.member,
            fail=link.layers_failed,
            address=link.address,
        )
        layers = []
        for layer_factory in link.factory.layers:
            if layer_factory.capability & ~link.capabilities or not (link.extended or layer_factory.base_peers):
                continue
            layer = layer_factory.layer(view)
            if layer is not None:
                layers.append(layer)
        if keys is not None:
            # Frames of the other version would bypass the layers and their signature check (wire-protocol.md, section 3).
            link.decoder.only_version = version
        if layers:
            self._stack = Stack(layers, write=self._write_from_layers, handle=link.out_of_layers)
            link.decoder.raw_version = version
            if link.extended:
                link.outgoing.encode = self._encode

    @property
    def has_layers(self) -> bool:
        """Whether the link has any layer."""
        return self._stack is not None

    def receive(self, frames: list[Frame]) -> None:
        """Pass the frames of one read to the lowest layer.

        Raises:
            WireError: the link must be closed.
        """
        assert self._stack is not None
        self._stack.receive(frames)

    def send(self, frames: list[Frame]) -> list[Frame]:
        """Pass the frames of one write to the highest layer. Return those that left the lowest; they must be written next."""
        assert self._stack is not None
        collected: list[Frame] = []
        self._collected = collected
        try:
            self._stack.send(frames)
        finally:
            self._collected = None
        return collected

    def close(self) -> None:
        """Close the layers, because the link is lost."""
        if self._stack is not None:
            self._stack.close()

    def _encode(self, entries: list[Any]) -> bytes:
        """Pass entries of the write queue down through the layers and encode the result. Handshake frames bypass the layers."""
        frames = split_encoded(entries)
        first = 0
        while first < len(frames) and frames[first].__class__ is bytes:
            first += 1
        return encode_frames(frames[:first] + self.send(frames[first:]) if first else self.send(frames))

    def _write_from_layers(self, frames: list[Frame]) -> None:
        if self._collected is not None:
            self._collected += frames
        elif self._link.connected_now:
            # Not inside `send`: a layer delayed these frames.
            self._link.outgoing.write_now(encode_frames(frames))
