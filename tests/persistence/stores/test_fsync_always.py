"""`persistence.fsync = "always"` delays the replies to writes, and changes nothing else on a single node."""

import pytest

from hypercache.resp.replies import OK, bulks
from tests.persistence.stores.durable_node import DurableClient, DurableNode
from tests.resp.exchange import request


def pipeline(lines: str) -> bytes:
    return b"".join(request(*line.split()) for line in lines.split("|"))


@pytest.mark.medium
@pytest.mark.parametrize(
    ("data", "reply"),
    [
        (request("eval", "return redis.call('incr', ARGV[1])", 0, "n"), b":1\r\n"),
        (request("eval", "redis.call('select', 1) return redis.call('incr', 'n')", 0), b":1\r\n"),
        (request("eval", "redis.call('select', 1) return redis.call('flushdb')", 0), OK),
        (pipeline("sort list by w_* get w_* store out"), b":2\r\n"),
        (pipeline("multi|select 1|incr n|dbsize|select 0|exec"), b"*4\r\n+OK\r\n:1\r\n:2\r\n+OK\r\n"),
        (pipeline("multi|select 1|flushdb|exec"), b"*2\r\n+OK\r\n+OK\r\n"),
    ],
)
def test_writes_to_undeclared_keys_run_and_are_answered_after_the_fsync(data: bytes, reply: bytes) -> None:
    client = DurableClient(DurableNode())
    client.raw(pipeline("select 1|set old 1|select 0|rpush list a b|mset w_a 2 w_b 1|del nothing"))
    early = client.send(data)
    client.node.turn()
    assert (early + client.send()).replace(b"+QUEUED\r\n", b"") in (b"", OK)
    assert client.engine.waiting
    assert client.raw(b"") == reply


@pytest.mark.medium
def test_select_in_a_transaction_stays_in_effect() -> None:
    client = DurableClient(DurableNode())
    assert client.raw(pipeline("multi|select 1|set k v|exec|get k|select 0|exists k")).endswith(b"$1\r\nv\r\n+OK\r\n:0\r\n")


@pytest.mark.medium
@pytest.mark.parametrize(
    ("lines", "replies"),
    [
        ("rpush q 0 1|lpop q", b":2\r\n$-1\r\n"),
        ("rpush q 0|rpush q 1|llen q", b":1\r\n:1\r\n:0\r\n"),
        ("rpush q 0 1 2|lrange q 0 -1|del q", b":3\r\n*1\r\n$1\r\n2\r\n:1\r\n"),
        ("multi|rpush q 0 1|exec|llen q", b"+OK\r\n+QUEUED\r\n*1\r\n:2\r\n:0\r\n"),
    ],
)
def test_blocked_clients_are_served_before_the_next_command_of_a_pipeline(lines: str, replies: bytes) -> None:
    node = DurableNode()
    waiters = [DurableClient(node), DurableClient(node)]
    for waiter in waiters:
        assert waiter.send(request("blpop", "q", 0)) == b""
        node.settle()
    assert DurableClient(node).raw(pipeline(lines)) == replies
    assert [waiter.raw(b"") for waiter in waiters] == [bulks([b"q", b"0"]), bulks([b"q", b"1"])]
