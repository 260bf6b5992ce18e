"""A TCP relay on localhost that adds latency without limiting the throughput."""

import asyncio
import threading
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Iterator

_READ_BYTES: Final = 1 << 18


class Route:
    """What several relays have in common."""

    def __init__(self) -> None:
        self.is_cut = False  # if so, a connection is closed when it sends data
        self.relayed_bytes = 0  # in both directions


@contextmanager
def delayed_link(port: int, seconds: float, back_seconds: float = 0.0, route: Route | None = None) -> Iterator[int]:
    """Yield a port that leads to another. Bytes towards that one arrive ``seconds`` later, and its own ``back_seconds`` later."""
    route = route or Route()
    loop = asyncio.new_event_loop()

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, delay: float) -> None:
        with suppress(OSError):
            while (data := await reader.read(_READ_BYTES)) and not route.is_cut:
                route.relayed_bytes += len(data)
                loop.call_later(delay, writer.write, data)
        await asyncio.sleep(delay)
        writer.close()

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError):
            far_reader, far_writer = await asyncio.open_connection("127.0.0.1", port)
            await asyncio.gather(forward(reader, far_writer, seconds), forward(far_reader, writer, back_seconds))

    async def drain() -> None:
        server.close()
        await asyncio.gather(*asyncio.all_tasks() - {asyncio.current_task()})

    server = loop.run_until_complete(asyncio.start_server(relay, "127.0.0.1", 0))
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    try:
        yield server.sockets[0].getsockname()[1]
    finally:
        asyncio.run_coroutine_threadsafe(drain(), loop).result()
        loop.call_soon_threadsafe(loop.stop)
        thread.join()
        loop.close()
