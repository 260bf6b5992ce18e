"""Batched SET fast path for Raft stores: the same rules apply as on the normal path."""

from typing import Any

import pytest

from hypercache.raft_stores._limits import RAFT_COMMAND_MAX_BYTES
from hypercache.resp.replies import OK
from tests.net.tracing.recording import TRACEPARENT, RecordingTracer
from tests.raft_stores.raft_log import RaftNode
from tests.resp.exchange import request

SETS = b"".join(request("set", f"k{number}", number) for number in range(3))


@pytest.fixture
def node() -> RaftNode:
    made = RaftNode()
    made.create()
    assert made.run("select", "accounts") == OK
    return made


def test_sets_form_one_batch_and_are_counted(node: RaftNode) -> None:
    server = node.client.server
    session: Any = node.client.session
    # The compiled engine updates the counters lazily.
    node.client.engine.note()
    before, of_session = server.stats.commands_processed, session.commands
    calls = server.table.commands["set"].calls
    assert node.raw(SETS) == OK * 3
    assert len(node.log.entries) == 2
    assert server.stats.commands_processed - before == session.commands - of_session == 3
    assert server.table.commands["set"].calls - calls == 3
    assert session.last_command == "set"


def test_client_pause_delays_the_batch(node: RaftNode) -> None:
    node.run("client", "pause", 1000)
    assert node.client.raw(SETS) == b""
    node.clock.advance(0)
    assert node.log.waiting == []
    node.client.now_ms += 1001
    assert node.rest(node.client.raw(b"")) == OK * 3


def test_batch_is_refused_over_maxmemory() -> None:
    node = RaftNode()
    node.create(maxmemory=1000)
    assert node.run("select", "accounts") == OK
    for number in range(100):
        node.run("set", f"key{number}", "v" * 100)
    assert node.client.raw(SETS).count(b"-OOM") == 3
    assert node.log.waiting == []


def test_oversized_set_is_refused_and_the_others_succeed(node: RaftNode) -> None:
    data = request("set", "a", 1) + request("set", "b", "v" * RAFT_COMMAND_MAX_BYTES) + request("set", "c", 3)
    refused = b"-ERR a command on a store of level raft has at most %d bytes\r\n" % RAFT_COMMAND_MAX_BYTES
    assert node.raw(data) == OK + refused + OK
    assert node.store().get(b"b") is None


@pytest.mark.parametrize(("mode", "replies"), [("off", b""), ("skip", OK * 2)])
def test_client_reply_decides_which_replies_come(node: RaftNode, mode: str, replies: bytes) -> None:
    assert node.raw(request("client", "reply", mode)) == b""
    assert node.raw(SETS) == replies
    assert node.store().get(b"k2") == b"2"


def test_partial_request_after_the_batch_is_buffered(node: RaftNode) -> None:
    last = request("set", "k9", 9)
    assert node.raw(SETS + last[:10]) == OK * 3
    assert node.raw(last[10:]) == OK
    assert node.store().get(b"k9") == b"9"


def test_requests_received_while_the_batch_is_pending_run_after_it(node: RaftNode) -> None:
    node.client.raw(SETS)
    node.client.raw(request("get", "k1") + request("ping"))
    assert node.rest() == OK * 3 + b"$1\r\n1\r\n+PONG\r\n"


def test_protocol_error_after_the_batch_is_answered_in_order(node: RaftNode) -> None:
    assert node.raw(SETS + b"*1\r\n+no\r\n").startswith(OK * 3 + b"-ERR Protocol error")


def test_other_commands_after_the_batch_run(node: RaftNode) -> None:
    assert node.raw(SETS + request("incr", "k1") + request("set", "k1", 5, "xx")) == OK * 3 + b":2\r\n" + OK


def test_sampled_sets_are_traced(node: RaftNode) -> None:
    tracer = traced(node, 1.0)
    assert node.raw(SETS) == OK * 3
    assert [span.name for span in tracer.spans].count("set") == 3


def test_traceparent_from_the_previous_read_applies_to_one_set(node: RaftNode) -> None:
    tracer = traced(node, 0.0)
    node.raw(request("hypercache.trace", TRACEPARENT))
    assert node.raw(SETS) == OK * 3
    assert [span.name for span in tracer.spans].count("set") == 1


def traced(node: RaftNode, share: float) -> RecordingTracer:
    tracer = RecordingTracer(share)
    node.client.server.process.tracer = tracer
    node.client.connect()
    node.raw(request("select", "accounts"))
    return tracer


def test_requests_buffered_before_auth_run_after_the_batch(node: RaftNode) -> None:
    node.client.server.password = b"secret"
    node.client.connect()
    data = request("auth", "secret") + request("select", "accounts") + SETS + request("ping")
    assert node.raw(data) == OK * 5 + b"+PONG\r\n"
