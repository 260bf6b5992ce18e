"""Forwarding of pipelined single-key commands in batches."""

import pytest

from hypercache.errors import LinkLostError
from hypercache.limits import FORWARD_REPLIES_BYTES
from hypercache.resp.replies import OK, bulk, bulks, integer, request_parts
from hypercache.slots import slot_of
from hypercache.wire.messages import Command
from tests.resp.exchange import request
from tests.routing.routes import RouterNet


@pytest.mark.parametrize(
    "arguments", [(b"PING",), (b"GET", b""), (b"SET", b"k", b"v" * 1023), (b"SET", b"k", b"v" * 1024), (b"a",) * 9]
)
def test_the_pieces_of_a_request_are_an_array_of_bulk_strings(arguments: tuple[bytes, ...]) -> None:
    assert b"".join(request_parts(arguments)) == bulks(arguments)


def test_replies_of_several_nodes_come_in_the_order_of_the_commands() -> None:
    net = RouterNet(3)
    keys = [net.key_of(node, number) for number in range(3) for node in (3, 1, 2)]
    client = net.nodes[1].client()
    sent = b"".join(request("SET", key, key) + request("GET", key) + request("GET", b"no" + key) for key in keys)
    assert client.raw(sent) == b"".join(OK + bulk(key) + b"$-1\r\n" for key in keys)
    forwarding = net.nodes[1].router.forwarding
    assert forwarding.sent == forwarding.answered > 0
    assert (forwarding.waiting, forwarding.waiting_bytes) == (0, 0)


def test_error_reply_keeps_its_position_and_is_counted_once() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    client = net.nodes[1].client()
    sent = request("SET", key, "x") + request("INCR", key) + request("GET", key)
    assert client.raw(sent) == OK + b"-ERR value is not an integer or out of range\r\n" + bulk(b"x")
    server = net.nodes[1].server
    assert server.stats.error_replies == 1
    assert server.table.commands["incr"].failures == 1


def test_a_value_that_looks_like_an_error_is_a_value() -> None:
    net = RouterNet(2)
    value = b"\r\n-MOVED 1 127.0.0.1:1\r\n"
    client = net.nodes[1].client()
    for key in (net.key_of(2), net.key_of(1)):
        assert client.raw(request("SET", key, value) + request("GET", key)) == OK + bulk(value)
    assert net.nodes[1].server.stats.error_replies == 0


def test_replies_too_large_for_one_frame_are_fetched_in_several() -> None:
    net = RouterNet(2)
    value = bytes(1 << 18)
    keys = [net.key_of(2, number) for number in range(FORWARD_REPLIES_BYTES // len(value) + 5)]
    client = net.nodes[1].client()
    for key in keys:
        assert client.run("SET", key, value) == OK
    sent = len(net.nodes[1].wires[2].frames)
    assert client.raw(b"".join(request("GET", key) for key in keys)) == bulk(value) * len(keys)
    assert len(net.nodes[1].wires[2].frames) > sent + 1


def test_a_command_for_a_slot_not_yet_owned_is_retried_with_the_later_ones() -> None:
    net = RouterNet(3, replicas=2)
    after = net.view(1, gone=(3,), version=2)
    moves = next(
        key
        for key in (b"key:%d" % number for number in range(1000))
        if _primary(net, key) == 3 and after.primaries[slot_of(key)] == 2
    )
    stays = net.key_of(2)
    net.change(gone=(3,), version=2, nodes=(1,))
    net.clock.callLater(0.05, net.change, gone=(3,), version=2)
    client = net.nodes[1].client()
    assert client.raw(request("INCR", stays) + request("INCR", moves) + request("INCR", stays)) == integer(1) + integer(
        1
    ) + integer(2)
    first, *others = [frame.commands for frame in net.nodes[1].wires[2].frames if isinstance(frame, Command)]
    assert first.count(b"INCR") == 3
    assert others
    assert all(frame == request("INCR", moves) + request("INCR", stays) for frame in others)


def test_batch_waits_for_a_link() -> None:
    net = RouterNet(2)
    key = net.key_of(2)
    wires, net.nodes[1].wires = net.nodes[1].wires, {}
    net.clock.callLater(0.1, setattr, net.nodes[1], "wires", wires)
    assert net.nodes[1].client().raw(request("SET", key, 1) + request("GET", key)) == OK + bulk(b"1")


def test_batch_refused_by_the_link_is_sent_later(monkeypatch: pytest.MonkeyPatch) -> None:
    net = RouterNet(2)
    key = net.key_of(2)

    def lost(*arguments: object, **options: object) -> int:
        raise LinkLostError("closed")

    monkeypatch.setattr(net.nodes[1].wires[2], "ask", lost)
    net.clock.callLater(0.1, monkeypatch.undo)
    assert net.nodes[1].client().raw(request("SET", key, 1) + request("INCR", key)) == OK + integer(2)
    assert net.nodes[1].router.forwarding.waiting == 0
    assert net.nodes[1].router.forwarding.waiting_bytes == 0


def _primary(net: RouterNet, key: bytes) -> int:
    return net.view(1).primaries[slot_of(key)]
