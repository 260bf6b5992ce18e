"""The thread that sends prepared frames while the reactor is late."""

import ctypes
import socket
import threading
from typing import TYPE_CHECKING, Any

import pytest

from hypercache.core._compiled import BusySender
from tests.conftest import PATIENCE_SECONDS

if TYPE_CHECKING:
    from collections.abc import Iterator

NEVER = 3600.0
FRAMES = [b"frame%d" % number for number in range(5)]


@pytest.fixture
def sender() -> Iterator[Any]:
    sender = BusySender(0.001)
    thread = threading.Thread(target=sender.run)
    thread.start()
    yield sender
    sender.stop()
    thread.join(PATIENCE_SECONDS)
    assert not thread.is_alive()


@pytest.fixture
def pairs() -> Iterator[list[tuple[socket.socket, socket.socket]]]:
    pairs = [socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET) for _ in range(3)]
    for near, far in pairs:
        near.setblocking(False)
        far.settimeout(PATIENCE_SECONDS)
    yield pairs
    for near, far in pairs:
        near.close()
        far.close()


def fill(sender: Any, *sockets: socket.socket) -> None:
    for each in sockets:
        for frame in FRAMES:
            sender.append(each.fileno(), frame)


def test_frames_stay_queued_until_the_reactor_is_late(sender: Any, pairs: list[Any]) -> None:
    near, far = pairs[0]
    sender.arm(NEVER)
    fill(sender, near)
    assert sender.queued(near.fileno()) == len(FRAMES)
    sender.arm(0)
    assert [far.recv(100) for _ in FRAMES] == FRAMES
    assert sender.queued(near.fileno()) == 0


def test_a_removed_or_broken_socket_does_not_affect_the_others(sender: Any, pairs: list[Any]) -> None:
    (broken, closed), (removed, silent), (near, far) = pairs
    fill(sender, broken, removed, near)
    closed.close()
    sender.remove(removed.fileno())
    sender.arm(0)
    assert [far.recv(100) for _ in FRAMES] == FRAMES
    silent.setblocking(False)
    with pytest.raises(BlockingIOError):
        silent.recv(100)


def test_the_compiled_sender_does_not_need_the_gil(sender: Any, pairs: list[Any]) -> None:
    near, far = pairs[0]
    # Frames that have arrived show that the thread has started.
    fill(sender, near)
    sender.arm(0)
    assert [far.recv(100) for _ in FRAMES] == FRAMES
    sender.arm(NEVER)
    fill(sender, near)
    # The functions of a PyDLL keep the GIL. This one blocks until a frame arrives.
    far.setblocking(True)
    receive, buffer = ctypes.PyDLL(None).recv, ctypes.create_string_buffer(100)
    sender.arm(0.05)
    for frame in FRAMES:
        assert receive(far.fileno(), buffer, 100, 0) == len(frame)
        assert buffer.value == frame
