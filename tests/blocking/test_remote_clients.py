"""The blocked clients of other nodes and proxies: their order, races with timeouts and disconnects, and faults."""

from typing import Any

import pytest

from hypercache.limits import FORWARD_TIMEOUT_SECONDS
from hypercache.resp.execution._limits import BLOCKED_PRIORITY_SECONDS
from tests.blocking.routes import SETTLE_SECONDS, Route, served
from tests.harness.simulated import SimulatedClient, SimulatedCluster

pytestmark = pytest.mark.usefixtures("no_sweeps")

GROUP = "XGROUP CREATE @k g $ MKSTREAM"
READ_GROUP = "XREADGROUP GROUP g c COUNT 2 BLOCK 0 STREAMS @k >"
ROUND_TRIP_SECONDS = 0.1


def routes(quick: str, *others: str) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("name", [quick, *(pytest.param(each, marks=pytest.mark.slow) for each in others)])


every_route = routes("unsharded proxy", "unsharded node", "sharded node", "sharded proxy", "quorum node", "quorum proxy")


def slow_link(route: Route, seconds: float = ROUND_TRIP_SECONDS) -> None:
    route.cluster.slow_down(seconds, [route.primary], [route.via])


def blocked_count(route: Route, node: int) -> int:
    return int(route.cluster.world.machines[node].node.server.waiting.blocked)


def await_attempt(route: Route) -> None:
    """Run until the node of the clients has sent an attempt."""
    route.cluster.wait(lambda: route.cluster.world.machines[route.via].node.server.waiting.attempts, step=0.001)


def shown(replies: list[Any]) -> list[str]:
    return list(map(repr, replies))


# The waiters, the commands before they block, and those after that. Each of the latter is sent when the previous has replied.
SEQUENCES = [
    (["XREAD BLOCK 0 STREAMS @k $"] * 2, "XADD @k 1-1 f v", "XADD @k 2-1 f v|DEL @k"),
    (["XREAD BLOCK 0 STREAMS @k +"], "PING", "XADD @k 1-1 f v|XTRIM @k MAXLEN 0"),
    (["XREAD BLOCK 0 STREAMS @k @l $ $"], "PING", "XADD @l 1-1 f v|XDEL @l 1-1|XADD @k 1-1 f v"),
    ([READ_GROUP], GROUP, "XADD @k 1-1 f v|XDEL @k 1-1|XPENDING @k g|DEL @k"),
    ([READ_GROUP], GROUP, "XGROUP DESTROY @k g"),
    (["BLPOP @k 0"] * 3, "PING", "LPUSH @k a|LLEN @k|LPUSH @k b c d|LRANGE @k 0 -1|DEL @k"),
    (
        ["BLMOVE @k @l LEFT LEFT 0", "BRPOP @l 0", "BRPOPLPUSH @k @l 0"],
        "PING",
        "RPUSH @k a|EXISTS @k @l|RPUSH @k b|EXISTS @k|LPOP @l",
    ),
    (["BLMOVE @k @l LEFT LEFT 0", "BLPOP @k 0"], "SET @l string", "RPUSH @k a|LLEN @k"),
    (["BLMPOP 0 2 @k @l RIGHT COUNT 2"] * 2, "PING", "RPUSH @l a b c|LLEN @l|RPUSH @k d|LLEN @k"),
    (["BZPOPMIN @k 0", "BZMPOP 0 1 @k MAX COUNT 5"], "PING", "ZADD @k 1 a 2 b 3 c|ZCARD @k"),
    (["BLPOP @k 0"], "PING", "MULTI|RPUSH @k a|DEL @k|RPUSH @k b c|LLEN @k|EXEC|LLEN @k"),
    (["BLPOP @k 0"], "PING", "EVAL return(redis.call('rpush',KEYS[1],'a')) 1 @k|UNLINK @k"),
    (["BLPOP @k 0"], "RPUSH @l a b", "RENAME @l @k|RENAME @k @l|LLEN @l"),
    (["PLUG.EXISTS 0 @k"], "PING", "SET @k v|DEL @k"),
]


def observe(route: Route, nodes: list[int], number: int, waits: list[str], before: str, after: str) -> list[list[str]]:
    """Return the replies of the writer and of each waiter."""
    route.ask(before.replace("@", f"@{number}"))
    clients = [route.block(line.replace("@", f"@{number}"), via=nodes[i % len(nodes)])[0] for i, line in enumerate(waits)]
    route.cluster.run(ROUND_TRIP_SECONDS)
    replies = [route.writer.ask(*route.words(line.replace("@", f"@{number}"))) for line in after.split("|")]
    route.cluster.run(SETTLE_SECONDS + 2 * ROUND_TRIP_SECONDS)
    return [[each.replace(route.tag, "@") for each in shown(found)] for found in (replies, *(each.replies for each in clients))]


@pytest.mark.medium
@every_route
def test_each_connection_sees_what_it_sees_on_one_node(name: str) -> None:
    alone = Route("one node")
    expected = [observe(alone, [1], number, *each) for number, each in enumerate(SEQUENCES)]
    route = Route(name)
    slow_link(route, 0.03)
    for number, each in enumerate(SEQUENCES):
        assert observe(route, [route.via, route.primary], number, *each) == expected[number], each


@routes("unsharded node", "unsharded proxy")
def test_swapdb_serves_the_waiters_before_the_next_command(name: str) -> None:
    route = Route(name)
    other = route.cluster.client(route.primary, 1)
    assert other.ask("RPUSH", *route.words("@k a b")) == 2
    route.cluster.set_sharding("off", "db1")
    (client,) = route.block("BLPOP @k 0")
    assert [route.writer.ask("SWAPDB", 0, 1) for _ in range(2)] == [b"OK"] * 2
    route.cluster.run(SETTLE_SECONDS)
    assert (client.replies[0][1], other.ask("LRANGE", *route.words("@k 0 -1"))) == (b"a", [b"b"])


@every_route
def test_the_clients_of_all_members_are_served_in_the_order_in_which_they_blocked(name: str) -> None:
    route = Route(name)
    clients = [route.block("BLPOP @k 0", via=node)[0] for node in (route.via, 1, 2, route.via, 3, 1, route.via)]
    route.ask("RPUSH @k 0 1 2 3 4 5 6")
    assert [int(each.replies[0][1]) for each in clients] == list(range(7))


@pytest.mark.parametrize("cause", ["timeout", "unblock", "disconnect", "another key"])
@routes("unsharded proxy", "unsharded node", "sharded node", "quorum node")
def test_a_client_does_not_inherit_the_position_of_one_that_has_left(name: str, cause: str) -> None:
    route = Route(name)
    first = route.connect()
    number = first.ask("CLIENT", "ID")
    first.send(*route.words(f"BLPOP @k @other {1 if cause == 'timeout' else 0}"))
    route.cluster.run(SETTLE_SECONDS)
    clients = [route.block("BLPOP @k 0", via=node)[0] for node in (route.primary, route.via)]
    if cause == "unblock":
        assert route.ask(f"CLIENT UNBLOCK {number}") == 1
    elif cause == "disconnect":
        first.close()
    elif cause == "another key":
        route.ask("RPUSH @other v")
    route.cluster.wait(lambda: blocked_count(route, route.via) == 1)
    route.cluster.run(SETTLE_SECONDS)
    route.ask("RPUSH @k 0 1")
    assert [int(each.replies[0][1]) for each in clients] == [0, 1]


def test_a_client_counts_as_blocked_once_its_first_attempt_has_failed_and_only_at_its_node() -> None:
    route = Route("unsharded node")
    slow_link(route)
    client, observer = route.connect(), route.connect()
    listing = ("CLIENT", "LIST", "ID", client.ask("CLIENT", "ID"))
    client.send(*route.words("XREAD BLOCK 0 STREAMS @k $"))
    route.cluster.run(ROUND_TRIP_SECONDS / 4)
    assert (blocked_count(route, route.via), b"flags=b" in observer.ask(*listing)) == (0, False)
    # The first round trip resolves the "$".
    route.cluster.run(3 * ROUND_TRIP_SECONDS)
    assert (blocked_count(route, route.via), blocked_count(route, route.primary)) == (1, 0)
    assert b"flags=b" in observer.ask("CLIENT", "LIST")
    assert b"total_blocking_keys:1" in observer.ask("INFO", "clients")


@routes("unsharded proxy", "sharded node")
def test_the_consumers_of_a_group_get_each_entry_once_before_the_stream_is_deleted(name: str) -> None:
    route = Route(name)
    route.ask(GROUP)
    clients = [route.block(READ_GROUP, via=node)[0] for node in (route.via, route.primary, route.via)]
    slow_link(route, 0.03)
    for line in ("XADD @k 1-1 f v", "XADD @k 2-1 f v", "DEL @k"):
        route.writer.ask(*route.words(line))
    route.cluster.wait(lambda: served(clients) == [0, 1, 2])
    streams = [each.replies[0][0] for each in clients if isinstance(each.replies[0], list)]
    assert sorted(entry[0] for _, entries in streams for entry in entries) == [b"1-1", b"2-1"]


@pytest.mark.parametrize(("line", "reply"), [("RPUSH @k v", "b'v'"), ("SET @k v", "WRONGTYPE")])
def test_a_repeated_request_is_tried_if_its_key_exists(line: str, reply: str) -> None:
    route = Route("unsharded proxy")
    client = route.connect()
    assert client.ask(*route.words("BLPOP @other @k 0.05")) is None
    route.ask(line)
    assert reply in str(client.ask(*route.words("BLPOP @other @k 0.05")))


# Races


@every_route
def test_a_push_that_races_a_timeout_is_delivered_or_stays_in_the_list(name: str) -> None:
    route, outcomes = Route(name), set()
    slow_link(route)
    for delay in (0.12, 0.18, 0.28):
        replies = route.connect().send(*route.words("BLPOP @k 0.2"))
        route.cluster.run(delay)
        route.ask("RPUSH @k v")
        left = [route.cluster.wait_reply(replies), route.ask("LPOP @k")]
        assert left.count(None) == 1
        outcomes.add(left.index(None))
    assert outcomes == {0, 1}


def test_a_timeout_that_precedes_the_first_attempt_does_not_skip_it() -> None:
    route = Route("unsharded node")
    route.ask("RPUSH @k v")
    slow_link(route, 0.4)
    client = route.connect()
    assert [client.ask(*route.words(line)) for line in ("BLMOVE @k @l LEFT LEFT 0.05", "BLMOVE @k @l LEFT LEFT 0.05")] == [
        b"v",
        None,
    ]


@pytest.mark.parametrize("in_transaction", [False, True])
@pytest.mark.parametrize("is_served", [False, True])
@pytest.mark.parametrize("caller", ["its node", "the primary"])
def test_client_unblock_replies_with_the_outcome_of_the_attempt(caller: str, is_served: bool, in_transaction: bool) -> None:
    route = Route("unsharded node")
    client, admin = route.connect(), route.connect(route.via if caller == "its node" else route.primary)
    client_id = client.ask("CLIENT", "ID")
    client.send(*route.words("BLPOP @k 0"))
    route.cluster.run(SETTLE_SECONDS)
    slow_link(route)
    unblock = ["CLIENT", "UNBLOCK", client_id, "ERROR"]
    if is_served:
        assert route.writer.ask(*route.words("RPUSH @k v")) == 1
        await_attempt(route)
    admin.send_all(*([["MULTI"], unblock, ["EXEC"]] if in_transaction else [unblock]))
    if not is_served:
        route.cluster.wait(lambda: len(admin.replies) == (3 if in_transaction else 1), step=0.001)
        assert route.writer.ask(*route.words("RPUSH @k v")) == 1
    route.cluster.run(3 * ROUND_TRIP_SECONDS)
    assert admin.replies[-1] == ([not is_served] if in_transaction else (not is_served))
    assert (route.ask("LLEN @k"), "UNBLOCKED" in str(client.replies[0])) == (not is_served, not is_served)


# What a client takes, what it waits for, and a command that shows the data.
TAKEN = [
    ("BLPOP @k 0", "RPUSH @k a b", "LRANGE @k 0 -1"),
    ("BRPOP @x @k 0", "RPUSH @k a b", "LRANGE @k 0 -1"),
    ("BLMPOP 0 1 @k LEFT COUNT 2", "RPUSH @k a b c", "LRANGE @k 0 -1"),
    ("BLMPOP 0 1 @k RIGHT COUNT 9", "RPUSH @k a b c", "LRANGE @k 0 -1"),
    ("BLMOVE @k @l LEFT RIGHT 0", "RPUSH @k a b", "LRANGE @k 0 -1|EXISTS @l"),
    ("BLMOVE @k @k LEFT RIGHT 0", "RPUSH @k a b", "LRANGE @k 0 -1"),
    ("BRPOPLPUSH @k @l 0", "RPUSH @l b x|RPUSH @k a b", "LRANGE @k 0 -1|LRANGE @l 0 -1"),
    ("BZPOPMIN @k 0", "ZADD @k -inf a 0.1 b", "ZRANGE @k 0 -1 WITHSCORES"),
    ("BZMPOP 0 1 @k MAX COUNT 2", "ZADD @k 1e-300 a 0.1 b 3 c", "ZRANGE @k 0 -1 WITHSCORES"),
    (READ_GROUP, "XADD @k 1-1 f v", "XPENDING @k g|XREADGROUP GROUP g d STREAMS @k >"),
    (READ_GROUP.replace("COUNT 2", "NOACK"), "XADD @k 1-0 f v", "XREADGROUP GROUP g d STREAMS @k >"),
]


@pytest.mark.medium
@pytest.mark.parametrize("protocol", [2, 3])
@routes("unsharded proxy", "sharded node", "quorum node")
def test_data_for_a_client_that_has_disconnected_is_put_back(name: str, protocol: int) -> None:
    route = Route(name)
    slow_link(route, 0.06)

    def outcome(prefix: str, waits: str, adds: str, shows: str) -> list[str]:
        def ask(lines: str) -> list[Any]:
            return [route.writer.ask(*route.words(line.replace("@", f"@{prefix}"))) for line in lines.split("|")]

        ask(GROUP if "XADD" in adds else "PING")
        client = route.connect()
        if waits:
            client.ask("HELLO", protocol)
            client.send(*route.words(waits.replace("@", f"@{prefix}")))
            route.cluster.run(0.1)
        ask(adds)
        if waits:
            await_attempt(route)
        client.close()
        route.cluster.run(0.3)
        return [each.replace(route.tag + prefix, "") for each in shown(ask(shows))]

    for number, (waits, adds, shows) in enumerate(TAKEN):
        assert outcome(f"{number}a", waits, adds, shows) == outcome(f"{number}b", "", adds, shows), waits


@routes("unsharded proxy", "unsharded node")
def test_a_stopping_node_puts_back_the_job_of_a_client_that_has_disconnected(name: str) -> None:
    route = Route(name)
    (client,) = route.block("BLPOP @k 0")
    slow_link(route, 0.6)
    route.ask("RPUSH @k v")
    await_attempt(route)
    client.close()
    route.cluster.stop(route.via)
    route.cluster.run(1.0)
    assert route.cluster.ask(route.primary, *route.words("LRANGE @k 0 -1")) == [b"v"]


def test_data_for_a_client_of_the_primary_that_disconnects_before_the_commit_is_put_back() -> None:
    route = Route("unsharded primary")
    clients = route.block(*["BLPOP @k 0"] * 2)
    route.cluster.slow_down(ROUND_TRIP_SECONDS)
    route.writer.send(*route.words("RPUSH @k v"))
    route.cluster.wait(lambda: blocked_count(route, route.primary) == 1, step=0.001)
    clients[0].close()
    route.cluster.run(5 * ROUND_TRIP_SECONDS)
    assert [client.replies for client in clients] == [[], [[f"{route.tag}k".encode(), b"v"]]]


@pytest.mark.parametrize("name", ["unsharded proxy", "unsharded primary"])
def test_a_job_on_its_way_to_a_blocked_client_is_put_back_at_its_eof(name: str) -> None:
    route = Route(name)
    (client,) = route.block("BLPOP @k 0")
    route.cluster.slow_down(0.06)
    route.writer.send(*route.words("RPUSH @k v"))
    if route.via == route.primary:
        route.cluster.wait(lambda: not blocked_count(route, route.primary), step=0.001)
    else:
        await_attempt(route)
    client.half_close()
    route.cluster.run(1.0)
    assert (client.replies, client.is_closed, route.connect().ask(*route.words("LLEN @k"))) == ([None], True, 1)


@pytest.mark.parametrize(("round_trip", "is_taken"), [(0.02, True), (0.3, False)])
def test_a_half_closed_client_gets_existing_data_unless_that_takes_long(round_trip: float, is_taken: bool) -> None:
    route = Route("unsharded proxy")
    route.ask("RPUSH @k v")
    client = route.connect()
    slow_link(route, round_trip)
    client.send(*route.words("BLPOP @k 0"))
    client.half_close()
    route.cluster.run(1.5)
    assert (client.replies, route.ask("LLEN @k")) == (([[f"{route.tag}k".encode(), b"v"]], 0) if is_taken else ([None], 1))


def test_the_next_client_gets_what_was_put_back() -> None:
    route = Route("unsharded proxy")
    clients = route.block(*["BLMOVE @k @l LEFT LEFT 0"] * 2)
    slow_link(route)
    route.writer.ask(*route.words("RPUSH @k v"))
    await_attempt(route)
    clients[0].close()
    route.cluster.run(5 * ROUND_TRIP_SECONDS)
    assert (clients[1].replies, route.ask("LRANGE @l 0 -1")) == ([b"v"], [b"v"])


def test_a_moved_element_that_another_client_has_taken_is_not_put_back() -> None:
    route = Route("unsharded proxy")
    (client,) = route.block("BLMOVE @k @l LEFT LEFT 0")
    slow_link(route)
    route.writer.ask(*route.words("RPUSH @k v"))
    await_attempt(route)
    client.close()
    route.cluster.wait(lambda: route.connect(route.primary).ask(*route.words("LPOP @l")))
    route.cluster.run(2 * ROUND_TRIP_SECONDS)
    assert route.ask("EXISTS @k @l") == 0


@pytest.mark.parametrize(
    ("option", "meanwhile", "unread"),
    [
        ("CLAIM 0", "XACK @k g 1-0", [b"3-0"]),
        ("", "XCLAIM @k g other 0 3-0|XACK @k g 3-0", []),
        ("", "XCLAIM @k g other 0 3-0 JUSTID", []),
    ],
)
def test_an_entry_that_another_consumer_has_got_is_not_put_back(option: str, meanwhile: str, unread: list[bytes]) -> None:
    route = Route("unsharded proxy")
    for line in (
        GROUP,
        "XADD @k 1-0 f v",
        "XADD @k 2-0 f v",
        "XREADGROUP GROUP g d STREAMS @k >",
        "XACK @k g 2-0",
        "XADD @k 3-0 f v",
    ):
        route.ask(line)
    slow_link(route)
    client = route.connect()
    client.send(*route.words(f"XREADGROUP GROUP g c {option} BLOCK 0 STREAMS @k >"))
    route.cluster.wait(lambda: route.writer.ask(*route.words("XPENDING @k g - + 9 c")), step=0.001)
    client.close()
    assert all(route.writer.ask(*route.words(line)) for line in meanwhile.split("|"))
    route.cluster.run(3 * ROUND_TRIP_SECONDS)
    reply = route.ask("XREADGROUP GROUP g d STREAMS @k >")
    assert [entry[0] for entry in (reply[0][1] if reply else ())] == unread


def test_the_lease_for_a_client_that_has_disconnected_goes_to_the_next() -> None:
    route = Route("unsharded proxy")
    token = route.ask("HYPERCACHE.FETCH @k 60000")[2].decode()
    clients = route.block(*["HYPERCACHE.FETCH @k 60000 BLOCK 60000"] * 2)
    slow_link(route)
    route.writer.send(*route.words(f"HYPERCACHE.RELEASE @k {token}"))
    await_attempt(route)
    clients[0].close()
    route.cluster.run(5 * ROUND_TRIP_SECONDS)
    assert clients[1].replies[0][2] is not None


def test_a_client_whose_user_loses_the_permission_takes_nothing() -> None:
    route = Route("unsharded node")
    assert route.ask("ACL SETUSER worker on nopass ~* allcommands") == b"OK"
    client = route.connect()
    assert client.ask("AUTH", "worker", "any") == b"OK"
    client.send(*route.words("BLPOP @k 0"))
    route.cluster.run(SETTLE_SECONDS)
    assert route.writer.ask("ACL", "SETUSER", "worker", "-blpop") == b"OK"
    route.ask("RPUSH @k v")
    assert (str(client.replies[0])[:6], route.ask("LLEN @k")) == ("NOPERM", 1)


# Faults


@pytest.mark.medium
@routes("unsharded proxy", "sharded node", "quorum node")
def test_a_reply_that_a_broken_link_has_lost_is_delivered_on_the_next(name: str) -> None:
    route = Route(name)
    clients = route.block("BLPOP @k 0", "BLPOP @k 0")
    slow_link(route)
    route.writer.send(*route.words("RPUSH @k a b"))
    await_attempt(route)
    route.cluster.run(0.75 * ROUND_TRIP_SECONDS)
    route.cluster.world.wires.reset(route.primary, route.via)
    slow_link(route, 0)
    route.cluster.wait(lambda: served(clients) == [0, 1])
    assert [each.replies[0][1] for each in clients] == [b"a", b"b"]


@pytest.mark.medium
@pytest.mark.parametrize("fault", ["stop", "kill", "pause"])
@routes("unsharded proxy", "unsharded node", "sharded node", "quorum node")
def test_waits_continue_at_the_next_primary_in_their_order(name: str, fault: str) -> None:
    route = Route(name)
    cluster, others = route.cluster, [each for each in (1, 2, 3) if each != route.primary]
    route.ask("XADD @s 1-1 f v")
    (reader,) = route.block("XREAD BLOCK 0 STREAMS @s $")
    clients = [route.block("BLPOP @k 0", via=node)[0] for node in (route.via, *others, route.via, *others)]
    getattr(cluster, fault)(route.primary)
    route.writer = cluster.client(others[0], route.store)
    cluster.wait(lambda: route.primary not in cluster.node(others[0]).sharding.ring.view.live)
    # The reader gets an entry that was added while it was on its way.
    assert route.ask("XADD @s 2-1 f v") == b"2-1"
    cluster.run(1.0)
    assert [entry[0] for entry in reader.replies[0][0][1]] == [b"2-1"]
    route.writer.send_all(route.words("RPUSH @k 0 1 2 3 4 5"), route.words("DEL @k"))
    cluster.run(0.2)
    assert ([int(each.replies[0][1]) for each in clients], route.writer.replies) == (list(range(6)), [6, 0])


def with_uncommitted_attempt(pipeline: str, adds: str) -> tuple[Route, SimulatedClient]:
    """Return a proxy's client whose blocked command has run at the primary, and whose reply waits for the commit."""
    route = Route("quorum proxy")
    client = route.connect()
    client.ask(*route.words("INCR @n"))
    client.send_all(*map(route.words, pipeline.split("|")))
    route.cluster.run(SETTLE_SECONDS)
    client.replies.clear()
    route.cluster.slow_down(0.2, [1, 2, 3], [1, 2, 3])
    route.writer.send(*route.words(adds))
    await_attempt(route)
    route.cluster.run(0.15)
    assert not client.replies
    return route, client


@pytest.mark.medium
@pytest.mark.parametrize(
    ("command", "adds", "expected"), [("BLMOVE @k @l LEFT LEFT 0", "RPUSH @k v", b"v"), ("PLUG.TAKE @k 1 0", "INCR @k", 0)]
)
def test_an_attempt_that_survives_its_primary_gets_its_original_reply(command: str, adds: str, expected: object) -> None:
    route, client = with_uncommitted_attempt(command, adds)
    route.cluster.kill(route.primary)
    route.cluster.slow_down(0)
    assert (route.cluster.wait_reply(client.replies), client.is_closed) == (expected, False)


@pytest.mark.medium
@pytest.mark.parametrize(
    ("pipeline", "adds", "closes"),
    [
        ("BLPOP @k 0", "RPUSH @k v", True),
        ("LLEN @k|BLMOVE @k @l LEFT LEFT 0", "RPUSH @k v", True),
        ("INCR @n|BLPOP @k 0", "RPUSH @k v", False),
        ("PLUG.TAKE @k 1 0", "INCR @k", False),
    ],
)
def test_an_unknown_outcome_closes_the_connection_only_after_a_lone_pop(pipeline: str, adds: str, closes: bool) -> None:
    """Celery and RQ workers exit at an error reply, and reconnect after a lost connection."""
    route, client = with_uncommitted_attempt(pipeline, adds)
    # The proxy waits for the response, and as long again for a link over which it can ask for the outcome.
    route.cluster.partition([route.via], [1, 2, 3])
    route.cluster.run(FORWARD_TIMEOUT_SECONDS)
    # A simulated client also gets the error in place of which its connection was closed.
    assert str(route.cluster.wait_reply(client.replies)).startswith("UNKNOWN ")
    assert client.is_closed == closes


@pytest.mark.medium
def test_a_first_attempt_that_a_failover_has_lost_is_resent() -> None:
    route = Route("unsharded proxy")
    route.ask("RPUSH @k v")
    route.cluster.pause(route.primary)
    assert route.connect().ask(*route.words("BLPOP @k 0"))[1] == b"v"


@pytest.mark.medium
def test_the_clients_of_a_silent_member_get_nothing() -> None:
    route = Route("unsharded proxy")
    clients = [*route.block("BLPOP @k 0"), *route.block("BLPOP @k 0", via=route.primary)]
    route.cluster.pause(route.via)
    route.cluster.run(2.0)
    route.ask("RPUSH @k a b")
    route.cluster.run(BLOCKED_PRIORITY_SECONDS)
    assert (served(clients), route.ask("LLEN @k")) == ([1], 1)
    route.cluster.resume(route.via)
    assert route.cluster.wait_reply(clients[0].replies)[1] == b"b"


@pytest.mark.medium
def test_a_timeout_ends_although_the_primary_does_not_respond() -> None:
    route = Route("unsharded proxy")
    (client,) = route.block("BLPOP @k 0.2")
    route.cluster.pause(route.primary)
    route.cluster.run(0.3)
    assert client.replies == [None]
    route.cluster.resume(route.primary)
    route.ask("RPUSH @k v")
    assert route.ask("LLEN @k") == 1


@pytest.mark.medium
def test_a_client_that_blocked_while_the_primary_was_paused_is_served_before_a_deletion() -> None:
    route = Route("unsharded node")
    route.cluster.client(route.primary, clustered=True).ask("CLIENT", "PAUSE", 300, "WRITE")
    (client,) = route.block("XREAD BLOCK 0 STREAMS @k $")
    route.cluster.run(1.0)
    slow_link(route)
    route.ask("XADD @k * f v")
    route.ask("DEL @k")
    assert route.cluster.wait_reply(client.replies)


@routes("unsharded proxy", "sharded node")
def test_a_pop_that_a_broken_link_has_delayed_is_put_back_if_its_client_has_disconnected(name: str) -> None:
    route = Route(name)
    clients = route.block("BLPOP @k 0", "BLPOP @k 0")
    slow_link(route)
    route.writer.send(*route.words("RPUSH @k a"))
    await_attempt(route)
    route.cluster.run(0.75 * ROUND_TRIP_SECONDS)
    clients[0].close()
    route.cluster.world.wires.reset(route.primary, route.via)
    slow_link(route, 0)
    assert route.cluster.wait_reply(clients[1].replies)[1] == b"a"
    assert route.connect().ask(*route.words("LLEN @k")) == 0


# Limits


def test_a_large_request_and_a_large_reply_arrive() -> None:
    route, value = Route("unsharded proxy"), "v" * (3 << 20)
    clients = route.block("BLPOP @k 0", f"BLPOP @{'x' * 100_000} @k 0", "BLPOP @k 0")
    route.ask(f"RPUSH @k {value} {value} {value}")
    route.cluster.wait(lambda: len(served(clients)) == 3)
    assert [len(each.replies[0][1]) for each in clients] == [len(value)] * 3


# Notifications


def test_a_served_reply_follows_the_invalidations_that_its_command_has_caused() -> None:
    route = Route("unsharded proxy")
    other = route.primary % 3 + 1
    reader = route.connect(other)
    for line in ("HELLO 3", "CLIENT TRACKING ON", "LLEN @l"):
        reader.ask(*route.words(line))
    (client,) = route.block("BLMOVE @k @l LEFT LEFT 0")
    route.cluster.slow_down(ROUND_TRIP_SECONDS, [route.primary], [other])
    route.writer.send(*route.words("RPUSH @k v"))
    route.cluster.wait(lambda: client.replies, step=0.001)
    assert "invalidate" in str(reader.replies)


def test_a_served_reader_tracks_its_stream() -> None:
    route = Route("unsharded node")
    client = route.connect()
    for line in ("HELLO 3", "CLIENT TRACKING ON"):
        client.ask(*line.split())
    client.send(*route.words("XREAD BLOCK 0 STREAMS @k $"))
    route.cluster.run(SETTLE_SECONDS)
    route.ask("XADD @k 1-1 f v")
    assert ["invalidate" in str(each) for each in client.replies] == [True, False]
    client.replies.clear()
    route.ask("XADD @k 2-1 f v")
    assert "invalidate" in str(client.replies)


@pytest.mark.parametrize("killed", [None, 3])
def test_a_pop_of_a_raft_store_runs_only_through_the_log(killed):
    cluster = SimulatedCluster(3)
    assert cluster.ask(1, "HYPERCACHE.STORE", "CREATE", "jobs", "LEVEL", "raft") == b"OK"
    key, workers = cluster.key_of(3), [cluster.client(number, "jobs") for number in (1, 2)]
    if killed:
        cluster.pause(killed)
    for worker in workers:
        worker.send("BRPOP", key, 0)
    cluster.run(0.05)
    if killed:
        cluster.kill(killed)
    assert cluster.client(2, "jobs").ask("RPUSH", key, "a", "b", "c") == 3
    cluster.run(5.0)
    assert sorted(worker.replies[0][1] for worker in workers) == [b"b", b"c"]
    assert [cluster.client(number, "jobs").ask("LRANGE", key, 0, -1) for number in (1, 2)] == [[b"a"]] * 2
