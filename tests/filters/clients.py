"""An in-process client with the filter commands."""

import sys
from typing import Any

import hiredis

from hypercache.filters import bloom_commands, cuckoo_commands
from hypercache.resp import built_in_commands
from hypercache.resp.table import Command
from tests.resp.exchange import EngineClient

COMMANDS = [each for module in (bloom_commands, cuckoo_commands) for each in vars(module).values() if isinstance(each, Command)]
TABLE = built_in_commands().extended(COMMANDS)


def parsed(reply: bytes) -> Any:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()


def counted_calls(function: Any) -> tuple[Any, int]:
    """Return a function's result, and a measure of its work: the number of calls and returns in it."""
    events: list[None] = []
    sys.setprofile(lambda frame, event, argument: events.append(None))
    try:
        return function(), len(events)
    finally:
        sys.setprofile(None)


class FilterClient(EngineClient):
    def __init__(self) -> None:
        super().__init__(table=TABLE)

    def call(self, *args: bytes | str | int) -> Any:
        reply = parsed(self.run(*args))
        assert not self.failures
        return reply

    def info(self, family: str, key: str) -> dict[bytes, int]:
        reply = self.call(f"{family}.INFO", key)
        return dict(zip(reply[::2], reply[1::2], strict=True))

    def chunks(self, family: str, key: str) -> list[tuple[int, bytes]]:
        chunks: list[tuple[int, bytes]] = []
        while (reply := self.call(f"{family}.SCANDUMP", key, chunks[-1][0] if chunks else 0))[0]:
            chunks.append(tuple(reply))
        return chunks
