"""Helper servers on the test's asyncio loop."""

import asyncio
import contextlib
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable

_TURNS_COUNT: Final = 5


async def settle() -> None:
    """Run the loop until aborted transports are closed."""
    for _ in range(_TURNS_COUNT):
        await asyncio.sleep(0)


async def stop(server: asyncio.Server) -> None:
    """Close a server without leaking connections that it has just accepted.

    An accepted socket becomes a connection in the next loop iteration. It leaks if the server closes in between.
    """
    for each in server.sockets:
        asyncio.get_running_loop().remove_reader(each)
    await settle()
    server.close()


@contextlib.asynccontextmanager
async def serving(handle: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]) -> AsyncIterator[int]:
    """Serve on a free port, and close all connections when the block ends."""
    writers: list[asyncio.StreamWriter] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writers.append(writer)
        with contextlib.suppress(ConnectionError):
            await handle(reader, writer)
        writer.transport.abort()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        await stop(server)
        for writer in writers:
            writer.transport.abort()
        await server.wait_closed()
        await settle()
