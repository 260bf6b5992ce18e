"""A push followed by a pop does not overtake a blocked client, whichever nodes the two clients and the key are at."""

import pytest

from hypercache.resp import RequestParser, Session, engine_for
from hypercache.resp.execution._limits import BLOCKED_PRIORITY_SECONDS
from hypercache.resp.execution.blocking import WaitQueues
from hypercache.resp.replies import bulks
from tests.raft_stores.raft_log import RaftNode
from tests.resp.exchange import request
from tests.routing.test_blocked_clients import pass_time, waiting_net


def pipeline(lines: str, key: bytes) -> bytes:
    return b"".join(request(*(key if word == "K" else word for word in line.split())) for line in lines.split("|"))


@pytest.mark.parametrize(("waits_at", "pushes_at"), [(1, 1), (1, 2), (2, 1), (2, 2), (2, 3)])
@pytest.mark.parametrize(
    ("wait", "lines", "replies"),
    [
        ("blpop K 0", "rpush K 0 1|lpop K", b":2\r\n$-1\r\n"),
        ("blpop K 0", "rpush K 0 1 2|lpop K", b":3\r\n$1\r\n2\r\n"),
        ("blpop K 0", "rpush K 0 1|del K", b":2\r\n:0\r\n"),
        ("blpop K 0", "rpush K 0 1|blpop K 0.01", b":2\r\n*-1\r\n"),
        ("blmpop 0 1 K left", "rpush K 0 1|lmpop 1 K left", b":2\r\n*-1\r\n"),
        ("bzpopmin K 0", "zadd K 5 0 6 1|zpopmin K", b":2\r\n*0\r\n"),
    ],
)
def test_blocked_clients_come_first(waits_at: int, pushes_at: int, wait: str, lines: str, replies: bytes) -> None:
    net = waiting_net(3)
    key = net.key_of(1)
    waiters = [net.nodes[waits_at].client() for _ in range(2)]
    for waiter in waiters:
        waiter.send(pipeline(wait, key))
        pass_time(net, 0.01)
    # The replies must arrive well before the priority timeout.
    assert net.nodes[pushes_at].client().raw(pipeline(lines, key), BLOCKED_PRIORITY_SECONDS / 2) == replies
    pass_time(net, 0.01)
    assert [b"$1\r\n%d\r\n" % number in waiter.replies() for number, waiter in enumerate(waiters)] == [True, True]


def test_clients_at_several_nodes_are_served_in_their_order() -> None:
    net = waiting_net(3)
    key = net.key_of(1)
    waiters = [net.nodes[node].client() for node in (2, 1, 3)]
    for waiter in waiters:
        waiter.send(request("blpop", key, 0))
        pass_time(net, 0.01)
    assert net.nodes[1].client().raw(pipeline("rpush K 0|rpush K 1|rpush K 2|lpop K", key), 0.05).endswith(b"$-1\r\n")
    pass_time(net, 0.01)
    assert [waiter.replies() for waiter in waiters] == [bulks([key, b"%d" % number]) for number in range(3)]


@pytest.mark.parametrize(("gone", "seconds"), [("the client", 0.01), ("its node", BLOCKED_PRIORITY_SECONDS + 0.01)])
def test_a_pop_does_not_wait_long_for_a_client_that_has_gone(gone: str, seconds: float) -> None:
    net = waiting_net()
    key = net.key_of(1)
    waiter = net.nodes[2].client()
    waiter.send(request("blpop", key, 0))
    pass_time(net, 0.01)
    if gone == "the client":
        assert waiter.session.blocked is not None
        waiter.session.blocked.cancel()
    else:
        net.nodes[2].wires[1].fault = "lost"
    assert net.nodes[1].client().raw(pipeline("rpush K a|lpop K", key), seconds) == b":1\r\n$1\r\na\r\n"


def test_a_client_that_is_blocked_on_a_raft_store_comes_first() -> None:
    node = RaftNode()
    node.create()
    server, now_ms = node.client.server, node.client.now_ms
    server.waiting = WaitQueues(server, node.clock)
    waiter = engine_for(Session(2, server.keyspace, server, now_ms), server.table, RequestParser())
    assert waiter.feed(pipeline("select accounts|blpop K 0", b"q"), now_ms) == b"+OK\r\n"
    node.turn()
    assert node.raw(pipeline("select accounts|rpush K a|lpop K", b"q")) == b"+OK\r\n:1\r\n$-1\r\n"
    assert waiter.feed(b"", now_ms) == bulks([b"q", b"a"])


@pytest.mark.parametrize("lines", ["rpush K 0 1 2 3 4|lpop K", "rpush K 0|rpush K 1|rpush K 2|rpush K 3|rpush K 4|lpop K"])
def test_clients_of_an_unsharded_store_are_served_in_the_order_in_which_they_blocked(lines: str) -> None:
    net = waiting_net(3, replicas=3, primary=1)
    waiters = [net.nodes[node].client() for node in (2, 2, 3, 1, 2)]
    for waiter in waiters:
        waiter.send(request("blpop", "other", "k", 0))
        pass_time(net, 0.01)
    assert net.nodes[1].client().raw(pipeline(lines, b"k"), BLOCKED_PRIORITY_SECONDS / 2).endswith(b"$-1\r\n")
    pass_time(net, 0.01)
    assert [waiter.replies() for waiter in waiters] == [bulks([b"k", b"%d" % number]) for number in range(5)]


@pytest.mark.parametrize("pushes_at", [1, 2, 3])
@pytest.mark.parametrize(
    ("lines", "ending"),
    [
        ("llen K", b":0\r\n"),
        ("exists K", b":0\r\n"),
        ("eval return(redis.call('rpop',KEYS[1])) 1 K", b"$-1\r\n"),
        ("multi|rpop K|exec", b"*1\r\n$-1\r\n"),
    ],
)
def test_no_later_command_on_an_unsharded_store_sees_a_blocked_clients_data(pushes_at: int, lines: str, ending: bytes) -> None:
    net = waiting_net(3, replicas=3, primary=1)
    waiter = net.nodes[2].client()
    waiter.send(request("blpop", "k", 0))
    pass_time(net, 0.01)
    assert net.nodes[pushes_at].client().raw(pipeline(f"rpush K 0|{lines}", b"k"), BLOCKED_PRIORITY_SECONDS / 2).endswith(ending)
    assert waiter.raw(b"") == bulks([b"k", b"0"])
