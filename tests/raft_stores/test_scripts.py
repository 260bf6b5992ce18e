"""Scripts on raft stores: effects replication and optimistic retries."""

from typing import TYPE_CHECKING

import pytest

from hypercache.raft_stores.batches import batch_entry, encode_unit
from hypercache.resp.lua._limits import SCRIPT_ATTEMPTS_MAX_COUNT
from hypercache.resp.replies import NIL2, OK, bulk, bulks, integer
from tests.raft_stores.raft_log import RaftNode
from tests.resp.exchange import NOW_MS, request

if TYPE_CHECKING:
    from collections.abc import Callable

COUNT = "local n = tonumber(redis.call('get', KEYS[1]) or 0) redis.call('set', KEYS[1], n + 1) return n + 1"


def started(**options: int) -> RaftNode:
    node = RaftNode(**options)
    node.create()
    assert node.run("SELECT", "accounts") == OK
    return node


def interfere(node: RaftNode, change: Callable[[], None], times: int = 1) -> None:
    """Call `change` between a script's run and the proposal of its writes, `times` times."""
    propose, left = node.log.propose, times

    def proposed(data: bytes) -> object:
        nonlocal left
        if left:
            left -= 1
            change()
        return propose(data)

    node.log.propose = proposed  # type: ignore[method-assign, assignment]


def write(node: RaftNode, *args: str | int) -> None:
    """Write as a client of another node."""
    # The store was created by entry 1.
    node.log.commit(batch_entry([encode_unit(1, 2, [[str(each).encode() for each in args]])]))


@pytest.mark.parametrize(
    ("script", "keys", "reply"),
    [
        ("redis.call('set', KEYS[1], 5) return redis.call('incr', KEYS[1])", ("a",), integer(6)),
        ("redis.call('rpush', KEYS[1], 1, 2, 3) return redis.call('lpop', KEYS[1])", ("a",), bulk(b"1")),
        ("redis.call('set', 'b', 1) return redis.call('get', 'b')", (), bulk(b"1")),
        ("redis.call('set', 'b', 1) redis.call('del', 'b') return redis.call('exists', 'b')", (), integer(0)),
        ("redis.call('set', 'b', 1) return redis.call('nosuch')", (), b"-ERR Unknown Redis command called from script"),
    ],
)
def test_script_effects_are_identical_on_every_member(script: str, keys: tuple[str, ...], reply: bytes) -> None:
    node = started(others=1)
    assert node.run("EVAL", script, len(keys), *keys).startswith(reply)
    assert len({machine.stores.digest() for machine in node.log.machines}) == 1
    assert not any(b"EVAL" in entry for entry in node.log.entries)


@pytest.mark.parametrize("count", [(), (2,)])
def test_effects_keep_the_random_choices_and_time_of_the_script(count: tuple[int, ...]) -> None:
    node = started(others=1)
    node.run("SADD", "s", *range(9))
    taken = node.run("EVAL", "return redis.call('spop', 's', unpack(ARGV))", 0, *count)
    assert node.run("SCARD", "s") == integer(9 - (count or (1,))[0])
    for member in taken.split(b"\r\n")[1 if not count else 2 :: 2]:
        assert node.run("SISMEMBER", "s", member) == integer(0)
    interfere(node, lambda: setattr(node.client, "now_ms", node.client.now_ms + 50))
    added = node.run("EVAL", "return redis.call('xadd', 'x', 'maxlen', 5, '*', '*', '*')", 0)
    assert node.run("XRANGE", "x", "-", "+") == b"*1\r\n*2\r\n" + added + b"*2\r\n$1\r\n*\r\n$1\r\n*\r\n"


def test_script_is_retried_after_a_conflicting_write() -> None:
    node = started()
    interfere(node, lambda: write(node, "INCRBY", "n", 10))
    assert node.run("EVAL", COUNT, 1, "n") == integer(11)
    assert node.run("GET", "n") == bulk(b"11")


def test_script_gives_up_after_repeated_conflicts() -> None:
    node = started()
    interfere(node, lambda: write(node, "INCR", "n"), times=1000)
    assert node.run("EVAL", COUNT, 1, "n").startswith(b"-TRYAGAIN ")
    assert sum(b"hypercache.batch" in entry for entry in node.log.entries) == SCRIPT_ATTEMPTS_MAX_COUNT


def test_script_without_effects_adds_no_entry() -> None:
    node = started()
    node.run("SET", "a", 1)
    entries = len(node.log.entries)
    for script in ("return redis.call('get', 'a')", "return redis.call('set', 'a', 2, 'nx')", "return redis.call('del', 'b')"):
        node.run("EVAL", script, 0)
    assert len(node.log.entries) == entries


def test_scripts_on_the_same_key_run_serially() -> None:
    node = started()
    first, others = node.client.session, []
    for _ in range(3):
        node.client.connect()
        assert node.run("SELECT", "accounts") == OK
        others.append(node.client.engine)
    assert first is not node.client.session
    for engine in others:
        assert engine.feed(request("EVAL", COUNT, 2, "n", "m"), node.client.now_ms) == b""
    node.turn()
    assert [engine.feed(b"", node.client.now_ms) for engine in others] == [integer(1), integer(2), integer(3)]
    assert node.client.server.table.commands["get"].calls == 3


def test_a_transaction_with_a_script_is_one_entry() -> None:
    node = started(others=1)
    entries = len(node.log.entries)
    sent = (
        request("MULTI"),
        request("SET", "n", 5),
        request("EVAL", COUNT, 1, "n"),
        request("GET", "n"),
        request("PING"),
        request("EXEC"),
    )
    assert node.raw(b"".join(sent)).endswith(b"*4\r\n" + OK + integer(6) + bulk(b"6") + b"+PONG\r\n")
    assert len(node.log.entries) == entries + 1
    assert len({machine.stores.digest() for machine in node.log.machines}) == 1


def test_transaction_with_a_script_honours_watch() -> None:
    node = started()
    node.run("WATCH", "w")
    node.raw(request("MULTI") + request("EVAL", COUNT, 1, "n"))
    write(node, "SET", "w", 1)
    assert node.run("EXEC") == b"*-1\r\n"
    assert node.run("GET", "n") == NIL2


@pytest.mark.parametrize(
    "script",
    [
        "return redis.call('flushall')",
        "return redis.call('move', 'a', 1)",
        "return redis.call('copy', 'a', 'b', 'db', 1)",
        "return redis.call('sort', 'l', 'by', 'w_*', 'store', 'b')",
        "redis.call('set', 'c', 1) return redis.call('keys', '*')",
    ],
)
def test_commands_that_reach_beyond_the_script_keys_are_refused(script: str) -> None:
    node = started()
    node.run("SET", "a", 1)
    node.run("RPUSH", "l", 2, 1)
    assert b" is not allowed from script" in (refusal := node.run("EVAL", script, 0)) or b" does not see what " in refusal
    assert node.run("EVAL", "return #redis.call('keys', '*')", 0) in (integer(2), integer(3))


def test_ttl_in_a_transaction_counts_from_the_time_of_the_entry() -> None:
    node = started(others=1)
    node.run("SET", "k", 1, "EX", 99)
    node.client.now_ms += 9000
    assert node.raw(request("MULTI") + request("TTL", "k") + request("EXEC")).endswith(b"*1\r\n:90\r\n")


@pytest.mark.parametrize(
    ("arguments", "entry"), [("5-1 minute *", "5-1"), ("5-* minute *", "5-0"), ("MAXLEN ~ 9 * minute *", f"{NOW_MS + 9000}-0")]
)
def test_xadd_in_a_script_gets_its_id_at_the_current_time_and_keeps_its_fields(arguments: str, entry: str) -> None:
    node = started(others=1)
    node.client.now_ms += 9000
    assert node.run("EVAL", "return redis.call('xadd', 'k', unpack(ARGV))", 0, *arguments.split()) == bulk(entry.encode())
    assert node.run("XRANGE", "k", "-", "+") == b"*1\r\n*2\r\n" + bulk(entry.encode()) + bulks([b"minute", b"*"])


def test_a_script_reads_back_the_ttl_that_it_has_set_in_an_idle_store() -> None:
    node = started()
    node.client.now_ms += 60_000
    assert node.run("EVAL", "redis.call('set', 'k', 1, 'ex', 99) return redis.call('ttl', 'k')", 0) == integer(99)


@pytest.mark.parametrize(
    "call",
    [
        "'xclaim', 'k', 'g', 'second', 5000, '1-1', 'LASTID', '3-3'",
        "'xreadgroup', 'group', 'g', 'second', 'claim', 5000, 'streams', 'k', '>'",
    ],
)
def test_claim_effects_match_the_reply_that_the_script_saw(call: str) -> None:
    node = started(others=1)
    for line in ("XADD k 1-1 f v", "XGROUP CREATE k g 0", "XREADGROUP GROUP g first STREAMS k >"):
        node.run(*line.split())

    def pass_time() -> None:
        node.client.now_ms += 9000

    interfere(node, pass_time)
    assert node.run("EVAL", f"return #(redis.call({call}) or {{}})", 0) == integer(0)
    assert b"first" in node.run("XPENDING", "k", "g")


@pytest.mark.medium
@pytest.mark.parametrize("call", ["'select', 1", "'swapdb', 0, 1"])
def test_a_script_cannot_reach_other_stores(call: str) -> None:
    assert b"not allowed from script" in started().run("EVAL", f"return redis.call({call})", 0)


def test_a_key_may_be_named_like_an_option() -> None:
    node = started()
    assert node.run("EVAL", "redis.call('set', 'k', 1) return redis.call('copy', 'k', 'db')", 0) == integer(1)


def subscribed(node: RaftNode, *subscription: str) -> list[bytes]:
    """Subscribe with the current client, and continue with a new one. Return the list that receives the messages."""
    messages: list[bytes] = []
    node.run(*subscription)
    node.client.session.push = messages.append
    node.client.connect()
    node.run("SELECT", "accounts")
    return messages


@pytest.mark.parametrize(
    ("subscription", "name"), [("subscribe c", "publish"), ("psubscribe ?", "publish"), ("ssubscribe c", "spublish")]
)
def test_a_retried_script_publishes_once_and_after_its_commit(subscription: str, name: str) -> None:
    node = started()
    messages = subscribed(node, *subscription.split())

    def conflict() -> None:
        assert not messages
        write(node, "INCR", "n")

    interfere(node, conflict, times=2)
    assert node.run("EVAL", f"return redis.call('{name}', 'c', redis.call('incr', 'n'))", 0) == integer(1)
    assert [each[-7:] for each in messages] == [bulk(b"3")]


def test_a_script_publishes_without_writes_but_not_if_it_gives_up() -> None:
    node = started()
    messages = subscribed(node, "subscribe", "c")
    node.run("EVAL", "redis.call('publish', 'c', 'a')", 0)
    interfere(node, lambda: write(node, "INCR", "n"), times=1000)
    assert node.run("EVAL", "redis.call('publish', 'c', redis.call('incr', 'n'))", 0).startswith(b"-TRYAGAIN")
    assert [each[-7:] for each in messages] == [bulk(b"a")]
