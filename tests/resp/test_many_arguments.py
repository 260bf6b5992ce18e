"""A request is limited by its bytes, not by its number of arguments."""

import pytest

from hypercache.core._limits import OPERATION_LOG_KEY_MAX_BYTES
from hypercache.limits import ARGUMENT_MIN_BYTES, MIB
from hypercache.resp._limits import TRANSACTION_MAX_BYTES
from hypercache.resp.commands.server import transactions
from hypercache.store.operation_log import OperationLog
from tests.harness.simulated import SimulatedCluster
from tests.resp.exchange import EngineClient, request

COUNT = 1_100_000
EMPTY = b"$0\r\n\r\n"


@pytest.mark.parametrize(
    ("count", "reply"), [(COUNT, b""), ((1 << 31) - 1, b""), (1 << 31, b"-ERR Protocol error: invalid multibulk length\r\n")]
)
def test_the_count_has_the_limit_of_redis(count: int, reply: bytes) -> None:
    assert EngineClient().raw(b"*%d\r\n$3\r\nDEL\r\n" % count) == reply


def test_empty_arguments_count_towards_the_query_buffer() -> None:
    client = EngineClient()
    client.parser.buffer_max_bytes = 1000 * len(EMPTY)
    assert client.raw(b"*%d\r\n" % COUNT + EMPTY * 990) == b""
    assert b"exceeds the query buffer limit" in client.raw(EMPTY * 20)


def test_empty_arguments_count_towards_the_size_of_a_transaction(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "TRANSACTION_MAX_BYTES", 1000 * ARGUMENT_MIN_BYTES)
    entry, transaction = EngineClient().server.table.resolve([b"DEL"]), transactions.Transaction()
    assert transaction.queue(entry, [b"DEL", *[b""] * 5000]) == b"+QUEUED\r\n"  # the largest command does not count
    assert transaction.queue(entry, [b"DEL", *[b""] * 990]) == b"+QUEUED\r\n"
    assert transaction.queue(entry, [b"DEL", *[b""] * 20]).startswith(b"-ERR a transaction has at most")


@pytest.mark.medium
def test_empty_arguments_count_towards_the_size_of_a_delta() -> None:
    log = OperationLog()
    log.note(b"list", 1, 2, [b"RPUSH", b"list", *[b""] * (OPERATION_LOG_KEY_MAX_BYTES // len(b"$0\r\n\r\n"))])
    assert not log.leads_to(b"list", 2)


@pytest.mark.trial
def test_sadd_and_del_with_over_a_million_arguments() -> None:
    client, data, replies = EngineClient(), request("SADD", "set", *range(COUNT)), b""
    for start in range(0, len(data), 65_536):
        replies += client.raw(data[start : start + 65_536])
    assert replies == b":%d\r\n" % COUNT
    assert client.run("DEL", *range(COUNT), "set") == b":1\r\n"


@pytest.mark.trial
@pytest.mark.parametrize("queued", [False, True], ids=["alone", "in MULTI"])
def test_such_a_command_is_forwarded_and_replicated(queued: bool) -> None:
    cluster = SimulatedCluster(3, "cluster.sharding=off")
    primary = cluster.node(1).sharding.ring.primary_of("default")
    client = cluster.client(primary % 3 + 1)
    command = "RPUSH", "list", *["x"] * COUNT
    if queued:
        assert [client.ask("MULTI"), client.ask(*command), client.ask("EXEC")] == [b"OK", b"QUEUED", [COUNT]]
    else:
        assert client.ask(*command) == COUNT
    assert client.ask("WAIT", 2, 5000) == 2
    assert [len(cluster.node(number).keyspace.stores["default"].peek(b"list")) for number in cluster.running()] == [COUNT] * 3


@pytest.mark.trial
def test_a_transaction_accepts_one_value_above_its_limit() -> None:
    client, megabytes = EngineClient(), TRANSACTION_MAX_BYTES // MIB + 1
    client.raw(request("MULTI") + request("DEL", "k") + b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$%d\r\n" % (megabytes * MIB))
    for _ in range(megabytes):
        client.raw(bytes(MIB))
    assert client.raw(b"\r\n" + request("STRLEN", "k")) == b"+QUEUED\r\n" * 2
    assert client.run("EXEC") == b"*3\r\n:0\r\n+OK\r\n:%d\r\n" % (megabytes * MIB)
