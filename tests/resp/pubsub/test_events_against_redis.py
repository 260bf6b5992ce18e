"""The keyspace events of write commands, compared with Redis and Valkey. Where those differ, the events are those of Redis."""

import time
from typing import TYPE_CHECKING, Any, Final

import hiredis
import pytest

from tests.conftest import newer_server, redis_server
from tests.resp.data_commands import COMMANDS, STATES, words
from tests.resp.exchange import SocketClient, request
from tests.resp.families import FAMILIES, LATER
from tests.resp.pubsub.test_keyspace_events import Listener

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = pytest.mark.slow

Request = list[bytes]
Case = tuple[list[Request], Request]

_MORE: Final = (
    "set K 1|sadd L 2|rename K L",
    "sadd K 1|sadd L 2|copy K L replace",
    "set K 1|sadd L 1|sunionstore K L",
    "set K 1|sadd L 1|sort L store K",
    "set K abc|bitfield K set u8 80 0",
    "set K abc|bitfield K set u8 0 97",
    "set K 1|delifeq K 1",
    "rpush K a|blpop K 1",
    "rpush K a|blmove K L left right 1",
    "rpush K a|blmpop 1 1 K left",
    "zadd K 1 a|bzpopmin K 1",
    "zadd K 1 a|bzmpop 1 1 K min",
    "sadd K a b|spop K 5",
    "geoadd K 1 1 a|georadiusbymember K a 1 km store L",
)
# These create strings of 512 MiB, or are accepted only by Redis 7.
_SKIPPED: Final = frozenset((b"536870911", b"4294967295", b"-9223372036854775808"))


def cases_of(family: str) -> list[Case]:
    if family == "keys":
        cases = [(STATES[state], each) for state in ("missing", "integer", "expiring", "with a neighbour") for each in COMMANDS]
        return cases + [([words(each) for each in line.split("|")[:-1]], words(line.split("|")[-1])) for line in _MORE]
    table = {**FAMILIES, **LATER}[family]
    return [(table.preparations(state), each) for state in table.states for each in table.requests()]


def parsed(reply: bytes) -> Any:
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()


class Server:
    """A real server, and a subscriber of its events."""

    def __init__(self, port: int) -> None:
        self.client, self.subscriber = SocketClient(port), SocketClient(port)
        self.subscriber.run("psubscribe", "*")

    def events(self, classes: str, case: Case) -> list[tuple[str, str]] | None:
        """Return the events of a case's last request, or None if the server refuses that."""
        before: list[Any] = [("config", "set", "notify-keyspace-events", classes), ("flushall",), *case[0]]
        requests = [*before, ("publish", "begin", ""), case[1], ("publish", "end", "")]
        self.client.socket.sendall(b"".join(request(*each) for each in requests))
        replies = [self.client.reply() for _ in requests]
        seen: list[tuple[str, str]] = []
        while (message := parsed(self.subscriber.reply()))[2] != b"end":
            seen = [] if message[2] == b"begin" else [*seen, (message[2].decode(), message[3].decode())]
        return None if replies[-2].startswith(b"-") else seen


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Server]]:
    with (
        redis_server(newer_server("Redis"), tmp_path_factory.mktemp("redis")) as redis,
        redis_server(newer_server("Valkey"), tmp_path_factory.mktemp("valkey")) as valkey,
    ):
        both = Server(redis), Server(valkey)
        yield both
        for each in both:
            each.client.close()
            each.subscriber.close()


@pytest.mark.parametrize("classes", ["AEn", "Eg", "E$hz", "E$lt"], ids=["all", "generic", "some types", "other types"])
@pytest.mark.parametrize("family", ["keys", *FAMILIES, *LATER])
def test_write_commands_publish_the_events_of_redis(servers: tuple[Server, Server], family: str, classes: str) -> None:
    redis, valkey = servers
    writes = {each[0] for server in servers for each in parsed(server.client.run("command")) if b"write" in each[2]} | {b"xgroup"}
    ours, differences = Listener(classes), []
    for case in cases_of(family):
        before, command = case
        if command[0].lower() not in writes or not _SKIPPED.isdisjoint(command):
            continue
        ours.now_ms = int(time.time() * 1000)
        for each in ([b"flushall"], *before):
            ours.run(*each)
        ours.seen.clear()
        reply = ours.run(*command)
        if not reply:
            ours = Listener(classes)  # it is blocked
        elif ours.seen or not reply.startswith(b"-"):
            # Redis publishes `expire` before `set` only in MSETEX.
            expected = None if command[0] == b"msetex" else redis.events(classes, case)
            expected = valkey.events(classes, case) if expected is None else expected
            if expected is not None and ours.seen != expected:
                differences.append(f"{case}: {ours.seen} is not {expected}")
    assert not differences, "\n".join(differences[:20])
