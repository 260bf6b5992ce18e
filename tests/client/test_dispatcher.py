"""Request dispatch in the client: routing, failover, retries and timeouts."""

import pytest

from hypercache.client import dispatcher
from hypercache.errors import BusyError, CommandError, DeadlineError, HyperCacheError, LinkLostError, UnreachableError
from hypercache.resp.replies import OK, array, error, integer
from hypercache.slots import slot_of
from tests.client.world import outcome

MIDDLE = 8191
LOW, HIGH = "b", "a"  # keys on either side of MIDDLE
HALVES = (0, MIDDLE, "a"), (MIDDLE + 1, 16383, "b")


def test_fixture_keys_are_in_the_expected_halves():
    assert slot_of(b"b") <= MIDDLE < slot_of(b"a")


def test_requests_of_one_iteration_are_sent_in_one_write_and_in_order(world, make):
    client = make()
    client.get("x")
    world.turn()
    asked = [client.execute("ECHO", number) for number in range(3)]
    [wire] = world.a.wires
    assert wire.writes == []
    world.clock.advance(0)
    assert len(wire.writes) == 1
    world.turn()
    assert [outcome(each) for each in asked] == [b"a"] * 3
    assert world.a.names() == [b"GET", *[b"ECHO"] * 3]


def test_requests_are_routed_by_key_or_else_to_the_seed_server(world, make):
    world.divide(*HALVES)
    client = make("c")
    asked = [client.get(LOW), client.get(HIGH), client.execute("DBSIZE"), client.execute("MGET", LOW, HIGH)]
    world.turn()
    assert [outcome(each) for each in asked] == [b"a", b"b", b"c", b"c"]


def test_moved_is_followed_and_remembered(world, make):
    world.divide((0, 16383, "a"))
    client = make()
    client.get(HIGH)
    world.turn()
    world.divide(*HALVES)
    world.a.replies[b"GET"] = lambda request: error(f"MOVED {slot_of(request[1])} b:6379")
    assert outcome_after(world, client.get(HIGH)) == b"b"
    assert outcome_after(world, client.get(HIGH), 0.2) == b"b"
    assert world.a.names() == [b"GET", b"GET"]


def test_ask_is_followed_once(world, make):
    world.divide(*HALVES)
    client = make()
    world.a.replies[b"GET"] = lambda request: error(f"ASK {slot_of(request[1])} c:6379")
    for _ in range(2):
        assert outcome_after(world, client.get(LOW)) == b"c"
    assert world.c.names() == [b"ASKING", b"GET"] * 2
    assert len(world.c.wires) == 1


@pytest.mark.parametrize("line", ["TRYAGAIN x", "CLUSTERDOWN x", "LOADING x"])
def test_temporary_errors_are_retried(world, make, line):
    client = make()
    replies = iter([error(line), error(line), integer(1)])
    world.a.replies[b"INCR"] = lambda _: next(replies)
    assert outcome_after(world, asked := client.execute("INCR", "n")) is None
    world.turn(0.1)
    world.turn(0.1)
    assert outcome(asked) == 1


def test_retry_timeout_reports_the_last_server_error(world, make):
    client = make(timeout=1)
    world.a.replies[b"GET"] = lambda _: error("CLUSTERDOWN nobody there")
    asked = client.get("x")
    for _ in range(30):
        world.turn(0.05)
    error_ = outcome(asked)
    assert isinstance(error_, UnreachableError)
    assert "nobody there" in str(error_)


def test_other_errors_are_not_retried(world, make):
    world.a.replies[b"INCR"] = lambda _: error("ERR value is not an integer or out of range")
    assert isinstance(outcome_after(world, make().execute("INCR", "n")), CommandError)


@pytest.mark.parametrize("is_sharded", [False, True])
def test_only_reads_fail_over_and_writes_are_unknown(world, make, is_sharded):
    if is_sharded:
        world.divide((0, 16383, "a"))
    client = make()
    world.a.replies = dict.fromkeys([b"GET", b"SET", b"INCR"], lambda _: None) | world.a.replies
    repeated = client.get("x")
    unknown = [client.execute("INCR", "x"), client.set("x", 1), client.execute("MSET", "x", 1), client.execute("XUNHEARD", "x")]
    world.turn()
    world.a.die()
    world.turn()
    assert outcome(repeated) == b"b"
    for asked in unknown:
        lost = outcome(asked)
        assert isinstance(lost, LinkLostError)
        assert "unknown" in str(lost)
    assert world.b.names() == [b"GET"]
    # A request that was not sent yet always fails over.
    assert outcome_after(world, client.execute("INCR", "x")) == b"b"


def test_cancelled_request_is_not_retried(world, make):
    client = make()
    world.a.replies[b"GET"] = lambda _: None
    asked = client.get("x")
    world.turn()
    asked.addErrback(lambda _: None)
    asked.cancel()
    world.a.die()
    world.turn()
    assert world.b.names() == []


def test_late_reply_is_not_matched_to_another_request(world, make):
    client = make(timeout=1)
    client.execute("ECHO", "first")
    world.turn()
    world.a.replies[b"GET"] = lambda _: None
    slow = client.get("x")
    for _ in range(5):
        world.turn(0.1)
    later = client.execute("PING")
    for _ in range(5):
        world.turn(0.1)
    assert isinstance(outcome(slow), DeadlineError)
    [wire] = world.a.wires
    wire.connection.dataReceived(b"$4\r\nslow\r\n+PONG\r\n")
    assert outcome(later) == b"PONG"


def test_client_fails_over_from_a_silent_server(world, make):
    client = make(timeout=1)
    client.get("x")
    world.turn()
    world.a.replies = dict.fromkeys([b"GET"], lambda _: None)
    world.a.is_up = False
    for _ in range(15):
        client.get("x").addErrback(lambda _: None)
        world.turn(0.1)
    assert outcome_after(world, client.get("x")) == b"b"


def test_without_a_server_the_first_request_fails_with_the_reason(world, make):
    for server in world.servers.values():
        server.is_up = False
    client = make("a")
    for _ in range(2):
        error_ = outcome_after(world, client.get("x"))
        assert isinstance(error_, UnreachableError)
        assert "a: refused" in str(error_)


def test_a_short_outage_is_waited_out_and_a_long_one_is_not(world, make):
    client = make("a", timeout=2)
    client.get("x")
    world.turn()
    world.a.die()
    asked = client.execute("INCR", "x")
    world.turn(0.5)
    assert outcome(asked) is None
    world.a.is_up = True
    world.turn(1)
    assert outcome(asked) == b"a"
    world.a.die()
    for _ in range(20):
        client.get("x").addErrback(lambda _: None)
        world.turn(0.5)
    assert isinstance(outcome(client.get("x")), UnreachableError)


def test_wrong_password_fails_at_once(world, make, monkeypatch):
    from twisted.internet.defer import fail

    monkeypatch.setattr(world, "open_first", lambda *_, **__: fail(CommandError("WRONGPASS invalid")))
    assert isinstance(outcome_after(world, make().get("x")), CommandError)


def test_client_works_without_permission_for_discovery_commands(world, make):
    world.a.replies |= dict.fromkeys([b"PING", b"CLUSTER", b"COMMAND", b"HYPERCACHE.NODE"], lambda _: error("NOPERM x"))
    world.a.replies[b"BLPOP"] = lambda _: None
    client = make(near_cache=10)
    client.execute("BLPOP", "q", 0)
    assert [outcome_after(world, client.get("x")) for _ in range(2)] == [b"a"] * 2
    assert sorted(world.a.names()) == [b"BLPOP", b"GET"]


def test_requests_waiting_for_a_server_are_limited(world, make, monkeypatch):
    monkeypatch.setattr(dispatcher, "CLIENT_REQUESTS_MAX_COUNT", 2)
    client = make()
    client.get("x")
    world.turn()
    world.a.die()
    world.b.is_up = world.c.is_up = False
    waiting = [client.get("x") for _ in range(3)]
    assert [type(outcome(each)) for each in waiting] == [type(None), type(None), BusyError]


def test_blocking_command_uses_its_own_connection(world, make):
    client = make()
    world.a.replies[b"BLPOP"] = lambda _: None
    waiting = client.execute("BLPOP", "q", 0)
    assert outcome_after(world, client.get("x")) == b"a"
    first, second = world.a.wires
    world.turn(100)
    second.connection.dataReceived(b"*2\r\n$1\r\nq\r\n$1\r\n1\r\n")
    assert outcome(waiting) == [b"q", b"1"]
    # The next blocking command reuses the connection.
    client.execute("BLPOP", "q", 0)
    world.turn()
    assert len(world.a.wires) == 2
    assert not first.ended


def test_cancelling_a_blocking_command_closes_its_connection(world, make):
    client = make()
    world.a.replies[b"BLPOP"] = lambda _: None
    waiting = client.execute("BLPOP", "q", 0)
    world.turn()
    waiting.addErrback(lambda _: None)
    waiting.cancel()
    world.turn()
    assert [wire.ended for wire in world.a.wires] == [False, True]


@pytest.mark.parametrize(
    ("command", "way"),
    [
        ("SELECT 1", "database="),
        ("subscribe news", "client.subscribe"),
        ("Multi", "client.transaction"),
        ("CLIENT SETNAME x", "name="),
    ],
)
def test_connection_state_commands_are_refused_with_the_alternative(make, command, way):
    with pytest.raises(HyperCacheError, match=way):
        make().execute(*command.split())


def test_close_completes_pending_requests(world, make):
    client = make()
    written = client.set("x", 1)
    closed = client.close()
    world.a.replies[b"SET"] = lambda _: OK
    world.turn()
    assert outcome(written) is True
    assert closed.called
    assert all(wire.ended for wire in world.a.wires)
    assert isinstance(outcome(client.get("x")), UnreachableError)
    assert world.clock.getDelayedCalls() == []


def test_connection_to_a_node_without_slots_is_closed(world, make):
    world.divide(*HALVES)
    client = make("c")
    client.get(HIGH)
    world.turn()
    world.divide((0, 16383, "a"))
    world.b.replies[b"GET"] = lambda request: error(f"MOVED {slot_of(request[1])} a:6379")
    assert outcome_after(world, client.get(HIGH)) == b"a"
    world.turn(0.2)
    assert [wire.ended for wire in world.b.wires] == [True]


def test_hypercache_node_list_supplies_fallback_servers(world, make):
    world.divide((0, 16383, "b"))
    told = b"%%2\r\n$14\r\nclient-address\r\n$6\r\nc:6379\r\n$7\r\naddress\r\n$6\r\nc:7379\r\n"
    world.a.replies[b"HYPERCACHE.NODE"] = lambda _: array([told.replace(b"%%", b"%")])
    client = make("a")
    client.execute("DBSIZE")
    world.turn()
    world.a.die()
    assert outcome_after(world, client.execute("DBSIZE")) == b"c"


def outcome_after(world, deferred, seconds=0.0):
    world.turn(seconds)
    return outcome(deferred)
