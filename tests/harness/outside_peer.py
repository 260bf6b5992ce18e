"""A base peer or a program on a real node's cluster port."""

import os
import select
import socket
import time

from hypercache.releases import FEATURE_LEVEL
from hypercache.wire import Capability, Decoder, Extension, More, NodeType, Operation, Status, encode_extended
from hypercache.wire.events import Extended
from hypercache.wire.messages import (
    DONE,
    Heartbeat,
    HeartbeatResponse,
    Hello,
    HelloReply,
    NodeJoinResponse,
    ReplicateData,
    ReplicateResponse,
)
from tests.conftest import PATIENCE_SECONDS


class Peer:
    """A connection to a cluster port. It is a base peer unless it says Hello.

    Attributes:
        data: the keys and values that the node has replicated to it.
    """

    def __init__(self, port):
        self.data = {}
        self._socket = socket.create_connection(("127.0.0.1", port), PATIENCE_SECONDS)
        self._decoder = Decoder()
        self._responses = []

    def ask(self, *messages):
        """Send messages of version 0x01 at once, and return their responses."""
        self._socket.sendall(b"".join(each.encode_frame() for each in messages))
        return self._take(len(messages))

    def say_hello(self):
        clock = int(time.time() * 1000) << 16 | FEATURE_LEVEL << 8
        hello = Hello(1, 2, Capability.STAMPS, 500, 1, 0, NodeType.PROXY, clock, os.urandom(32), 1 << 20, 0, "", "", "", "")
        assert isinstance(self.ask(hello)[0], HelloReply)
        self._decoder.extended = True
        return self

    def write(self, message, stamp, vector=None):
        """Send a versioned write, and return its response."""
        self._socket.sendall(encode_extended(message, Extension(1, stamp=stamp, more=vector and More(version_vector=vector))))
        return self._take(1)[0]

    def poll(self):
        """Handle what has arrived, and return `data`."""
        while select.select([self._socket], [], [], 0)[0]:
            self._receive()
        return self.data

    def close(self):
        self._socket.close()

    def _take(self, count):
        while len(self._responses) < count:
            self._receive()
        taken, self._responses = self._responses[:count], self._responses[count:]
        return taken

    def _receive(self):
        received = self._socket.recv(1 << 16)
        assert received, "the node has closed the connection"
        for event in self._decoder.feed(received):
            message = event.message if isinstance(event, Extended) else event
            if isinstance(message, ReplicateData):
                if message.operation == Operation.DELETE:
                    self.data.pop(message.key, None)
                elif message.operation == Operation.SET:
                    self.data[message.key] = message.value
                self._socket.sendall(DONE.encode_frame())
            elif isinstance(message, Heartbeat):
                self._socket.sendall(HeartbeatResponse(message.timestamp, Status.SUCCESS).encode_frame())
            elif isinstance(message, HelloReply | NodeJoinResponse | ReplicateResponse | HeartbeatResponse):
                self._responses.append(message)
