"""An in-process client with the JSON plug-in."""

from typing import Any

from hypercache.plugins import bundled_json
from hypercache.resp import built_in_commands
from hypercache.resp.table import Command
from hypercache.values.rdb_modules import Converters
from tests.filters.clients import parsed
from tests.resp.exchange import EngineClient

COMMANDS = [each for each in vars(bundled_json).values() if isinstance(each, Command)]
TABLE = built_in_commands().extended(COMMANDS)


class JSONClient(EngineClient):
    def __init__(self, document: bytes | str = "") -> None:
        super().__init__(table=TABLE)
        self.server.config.converters = Converters([bundled_json.converter])
        if document:
            assert self.call("JSON.SET", "k", "$", document) == b"OK"

    def call(self, *args: bytes | str | int) -> Any:
        """Return the parsed reply. An internal error fails the test."""
        reply = parsed(self.run(*args))
        assert not self.failures
        return reply
