"""The primary of an unsharded store pauses while the other voters are busy, and returns no errors."""

import pytest

from hypercache.config._limits import BUSY_TIMEOUT_SECONDS
from hypercache.limits import BUSY_RECENT_SECONDS
from tests.harness.simulated import SimulatedCluster

pytestmark = [pytest.mark.medium, pytest.mark.few_slots]
INCR = "return redis.call('INCR', KEYS[1])"
LIBRARY = "#!lua name=counters\nredis.register_function('incr', function(k) return redis.call('INCR', k[1]) end)"
# The commands of each client, and its last reply.
REQUESTS = [
    ([("EVAL", INCR, 1, "eval")], 1),
    ([("FCALL", "incr", 1, "fcall")], 1),
    ([("MULTI",), ("EVAL", INCR, 1, "multi"), ("EXEC",)], [1]),
    ([("MULTI",), ("INCR", "plain multi"), ("EXEC",)], [1]),
    ([("EVAL", INCR, 1, "ordered"), ("GET", "ordered")], b"1"),
    ([("INCR", "plain")], 1),
    ([("BLPOP", "queue", 0)], [b"queue", b"job"]),
    ([("EVAL", "return redis.call('RPUSH', KEYS[1], 'job')", 1, "queue")], 1),
]


def started(sharding, size=3):
    cluster = SimulatedCluster(size, f"cluster.sharding={sharding}", "cluster.forward_timeout=2")
    assert cluster.ask(1, "FUNCTION", "LOAD", LIBRARY) == b"counters"
    assert cluster.ask(1, "EVAL", INCR, 1, "earlier") == 1
    cluster.run(0.5)
    assert "default" in cluster.state.layout.unsharded
    # A busy leader is replaced in the simulated log.
    cluster.world.log.leader = cluster.primary()
    cluster.run(0.5)
    return cluster


def run_while_busy(cluster, busy, seconds):
    """Let time pass in which some nodes only report to be busy. The caller resumes them."""
    cluster.pause(*busy)
    for _ in range(round(seconds / 0.25)):
        cluster.run(0.25)
        for number, machine in cluster.world.machines.items():
            for each in () if number in busy else busy:
                machine.node.report_busy(each)


def others_of(cluster):
    return [each for each in cluster.running() if each != cluster.primary()]


@pytest.mark.slow
@pytest.mark.parametrize("entry", ["primary", "proxy", "node"])
def test_commands_wait_for_busy_voters(entry):
    cluster = started("off", 5 if entry == "node" else 3)
    primary, busy = cluster.primary(), others_of(cluster)
    number = primary if entry == "primary" else cluster.add_proxy() if entry == "proxy" else busy.pop()
    blocked = cluster.send(number, "BLPOP", "later", 0)
    run_while_busy(cluster, busy, 1.5)
    replies = [cluster.client(number).send_all(*commands) for commands, _ in REQUESTS]
    for _ in range(14):
        run_while_busy(cluster, busy, 0.25)
        assert cluster.is_ready(primary)
        assert cluster.is_ready(number)
    assert replies[0] == []
    cluster.resume(*busy)
    cluster.wait(lambda: all(len(found) == len(commands) for found, (commands, _) in zip(replies, REQUESTS, strict=True)))
    assert [each[-1] for each in replies] == [reply for _, reply in REQUESTS]
    assert cluster.ask(number, "RPUSH", "later", "job") == 1
    assert cluster.wait_reply(blocked) == [b"later", b"job"]


def test_the_wait_for_busy_voters_is_limited():
    cluster = started("off")
    primary, busy = cluster.primary(), others_of(cluster)
    run_while_busy(cluster, busy, 1.5)
    replies = cluster.send(primary, "EVAL", INCR, 1, "n")
    run_while_busy(cluster, busy, BUSY_TIMEOUT_SECONDS)
    assert not replies
    run_while_busy(cluster, busy, BUSY_RECENT_SECONDS)
    assert str(replies[0]).startswith("UNKNOWN")
