"""The library does not resend a write whose connection is lost."""

from types import SimpleNamespace
from typing import Any

import pytest
import redis

from hypercache.caching.transports import FETCH, Command, SharedState, SyncTransport, run_sync

INVALIDATE = ("HYPERCACHE.TAG", "INVALIDATE", "t")


class LosingClient:
    """A client with a token that loses the replies to all commands but PING."""

    def __init__(self) -> None:
        self.sent: list[Command] = []

    def get_connection_kwargs(self) -> dict[str, Any]:
        return {"credential_provider": object()}

    def execute_command(self, *command: Any, **_: Any) -> bool:
        if command == ("PING",):
            return True
        self.sent.append(command)
        raise redis.ConnectionError


class LosingClusterClient(LosingClient):
    get_node_from_key = None

    def get_nodes(self) -> list[Any]:
        return [SimpleNamespace(host="node", port=port) for port in range(3)]


@pytest.mark.parametrize(
    ("client", "command", "count"),
    [
        (LosingClient, ("DEL", "k"), 1),
        (LosingClient, INVALIDATE, 1),
        (LosingClusterClient, INVALIDATE, 1),
        (LosingClient, (FETCH, "k", 1000), 2),
        (LosingClient, ("SET", "k", b"v", "IFLEASE", b"token"), 2),
    ],
)
def test_a_command_is_repeated_only_if_that_can_change_no_value(client: type[LosingClient], command: Command, count: int) -> None:
    transport = SyncTransport(client(), SharedState())
    with pytest.raises(redis.ConnectionError):
        run_sync(transport.execute(command))
    assert transport.client.sent == [command] * count
