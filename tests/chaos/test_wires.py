"""Self-test of the fault-injecting relays: one-way and two-way faults, and dialer identification."""

import asyncio
import contextlib
import gc
import os
import random
import socket
import time
from typing import TYPE_CHECKING, Any, Final

import pytest

from tests.chaos.cluster import SOON_SECONDS, eventually
from tests.chaos.servers import serving
from tests.chaos.wires import BLOCKED, HELD_MAX_BYTES, NON_MEMBER, Weather, Wires, owner_of

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

pytestmark = pytest.mark.trial
DIALLER, LISTENER = 0, 1
OTHERS: Final = 16
THERE, BACK = (DIALLER, LISTENER), (LISTENER, DIALLER)


class Echo:
    """An echo server with a relay in front of it.

    Attributes:
        heard: all bytes received.
        ended: the number of closed connections.
    """

    def __init__(self) -> None:
        self.wires = Wires(random.Random(1), lambda ports: DIALLER)
        self.seen = b""
        self.ended = 0
        self.port = self.relay_port = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            while data := await reader.read(1 << 16):
                self.seen += data
                writer.write(data)
        self.ended += 1


def on_wires(test: Callable[[Echo, Callable[[], Awaitable[Any]]], Awaitable[None]]) -> None:
    """Run a test with a server, and a function that connects to it through the relay."""

    async def run() -> None:
        echo = Echo()
        async with serving(echo.serve) as echo.port, asyncio.timeout(SOON_SECONDS):
            echo.relay_port = await echo.wires.relay(LISTENER, lambda: echo.port)
            writers: list[asyncio.StreamWriter] = []

            async def connect() -> Any:
                reader, writer = await asyncio.open_connection("127.0.0.1", echo.relay_port)
                writers.append(writer)
                return reader, writer

            try:
                await test(echo, connect)
            finally:
                for writer in writers:
                    writer.transport.abort()
                await echo.wires.close()

    asyncio.run(run())


def test_any_amount_of_data_passes_without_faults() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        reader, writer = await connect()
        data = os.urandom(3 * HELD_MAX_BYTES)
        writer.write(data)
        assert await reader.readexactly(len(data)) == data
        writer.close()
        await eventually(lambda: echo.ended, SOON_SECONDS, "the end of the connection")

    on_wires(test)


def test_delay_and_jitter_keep_the_order() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        echo.wires.set([THERE], Weather(delay=0.1, jitter=0.1))
        reader, writer = await connect()
        began = time.monotonic()
        for number in range(20):
            writer.write(b"%04d" % number)
            await asyncio.sleep(0)
        assert await reader.readexactly(80) == b"".join(b"%04d" % number for number in range(20))
        assert time.monotonic() - began >= 0.1

    on_wires(test)


def test_blocked_data_arrives_after_healing() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        reader, writer = await connect()
        writer.write(b"a")
        assert await reader.readexactly(1) == b"a"
        echo.wires.set([THERE], BLOCKED)
        writer.write(b"b")
        await asyncio.sleep(0.2)
        assert echo.seen == b"a"
        echo.wires.heal()
        assert await reader.readexactly(1) == b"b"

    on_wires(test)


def test_close_is_not_delivered_while_blocked() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        reader, writer = await connect()
        writer.write(b"a")
        assert await reader.readexactly(1) == b"a"
        echo.wires.set([THERE], BLOCKED)
        writer.write(b"b")
        writer.close()
        await asyncio.sleep(0.2)
        assert (echo.seen, echo.ended) == (b"a", 0)
        echo.wires.heal()
        await eventually(lambda: echo.ended, SOON_SECONDS, "the end of the connection")
        assert echo.seen == b"ab"

    on_wires(test)


def test_blocking_the_return_path_leaves_the_forward_path_open() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        reader, writer = await connect()
        writer.write(b"a")
        assert await reader.readexactly(1) == b"a"
        echo.wires.set([BACK], BLOCKED)
        writer.write(b"b")
        await eventually(lambda: echo.seen == b"ab", SOON_SECONDS, "the way there")
        try:
            async with asyncio.timeout(0.2):
                raise AssertionError(f"heard {await reader.read(1)!r} though the way back is blocked")
        except TimeoutError:
            pass
        echo.wires.heal()
        assert await reader.readexactly(1) == b"b"

    on_wires(test)


def test_no_connection_is_made_while_either_way_is_blocked() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        for way in (THERE, BACK):
            echo.wires.set([way], BLOCKED)
            echo.seen = b""
            reader, writer = await connect()
            writer.write(b"x")
            await asyncio.sleep(0.2)
            assert echo.seen == b""
            echo.wires.heal()
            assert await reader.readexactly(1) == b"x"

    on_wires(test)


def test_blocked_sender_gets_back_pressure() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        _, writer = await connect()
        writer.write(b"x")
        await eventually(lambda: echo.seen, SOON_SECONDS, "the connection")
        echo.wires.set([THERE], BLOCKED)
        writer.write(bytes(10 * HELD_MAX_BYTES))
        await eventually(lambda: any(lane.held > HELD_MAX_BYTES for lane in echo.wires.lanes), SOON_SECONDS, "bytes held back")
        await asyncio.sleep(0.2)
        assert max(lane.held for lane in echo.wires.lanes) < 2 * HELD_MAX_BYTES

    on_wires(test)


def test_break_share_breaks_connections() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        echo.wires.set([THERE], Weather(break_share=1.0))
        reader, writer = await connect()
        writer.write(b"x")
        with contextlib.suppress(ConnectionError):
            assert await reader.read(1) == b""
        assert echo.seen == b""

    on_wires(test)


def test_missing_backend_closes_the_connection() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        echo.port = 1
        reader, _ = await connect()
        with contextlib.suppress(ConnectionError):
            assert await reader.read(1) == b""

    on_wires(test)


def test_connection_accepted_during_close_is_closed() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        with socket.create_connection(("127.0.0.1", echo.relay_port)) as dialler:
            # The loop detects the connection in the first iteration, and accepts it in the second.
            for _ in range(2):
                await asyncio.sleep(0)
            await echo.wires.close()
            dialler.settimeout(5)
            with contextlib.suppress(ConnectionError):
                assert dialler.recv(1) == b""
        # A leaked socket would raise a ResourceWarning here.
        gc.collect()

    on_wires(test)


def test_dialer_is_identified_by_its_port() -> None:
    async def test(echo: Echo, connect: Callable[[], Awaitable[Any]]) -> None:
        _, writer = await connect()
        ports = (writer.get_extra_info("sockname")[1], writer.get_extra_info("peername")[1])
        assert owner_of(ports, {3: os.getppid(), 7: os.getpid()}) == 7
        assert owner_of(ports, {3: os.getppid()}) == NON_MEMBER

    on_wires(test)


def test_dialer_is_identified_although_other_connections_share_its_port() -> None:
    with contextlib.ExitStack() as kept:
        doors = [kept.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(OTHERS)]
        near = 0
        for door in doors:
            dialler = kept.enter_context(socket.socket())
            dialler.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            dialler.bind(("127.0.0.1", near))
            dialler.connect(door.getsockname())
            near = dialler.getsockname()[1]
            if door is not doors[-1]:
                # Closed connections stay in the kernel's table for a while, without an owner.
                dialler.close()
        assert owner_of((near, doors[-1].getsockname()[1]), {7: os.getpid()}) == 7
