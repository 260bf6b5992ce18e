"""Asynchronous commands on one node: declarations, raft stores, ACL prefixes, and the older ``steps``."""

import sys
from collections.abc import Generator
from typing import TYPE_CHECKING, Any

import pytest
from twisted.internet.task import Clock

from hypercache.config import PluginSettings
from hypercache.errors import CommandError
from hypercache.limits import OUTPUT_PIECE_BYTES, STEP_PAUSE_SECONDS, WORK_AT_ONCE_BYTES
from hypercache.plugin_loader import Plugins, load_plugins
from hypercache.plugin_loader.commands import checked_command
from hypercache.plugin_loader.stopwatch import Stopwatch
from hypercache.resp.array_reply import ArrayBuilder
from hypercache.resp.execution._limits import STEPS_PER_SLICE_MAX_COUNT
from hypercache.resp.execution.incremental import StepScheduler
from hypercache.resp.replies import OK, bulk, bulks
from hypercache.resp.shares import Shares, decode_reply, gather_command, require_key_access, share_query
from hypercache.resp.table import command
from tests.plugins.async_plugin import COMMANDS
from tests.raft_stores.raft_log import RaftNode
from tests.resp.exchange import request
from tests.resp.execution.test_incremental import Reactor

if TYPE_CHECKING:
    from collections.abc import Callable

    from hypercache.resp.table import Command


class Node(RaftNode):
    """A node with plug-in commands and the raft store ``accounts``."""

    def __init__(self, *commands: Command) -> None:
        super().__init__()
        self.reactor, server = Reactor(), self.client.server
        server.local.steps = StepScheduler(self.reactor, self.reactor.seconds)
        server.table = server.table.extended(map(checked_command, commands))
        self.client.connect()
        self.create()

    def turn(self) -> None:
        self.reactor.work()
        self.reactor.advance(0.001)
        super().turn()


def raft_node() -> Node:
    node = Node(*COMMANDS)
    assert node.run("SELECT", "accounts") == node.run("SET", "key", "value") == OK
    return node


@pytest.mark.parametrize(("words", "reply"), [(("T.UPPER", "key"), bulk(b"VALUE")), (("T.KEYS", "k"), bulks([b"key"]))])
def test_read_of_a_raft_store_waits_for_the_read_barrier(words: tuple[str, ...], reply: bytes) -> None:
    node = raft_node()
    assert node.run(*words) == reply
    assert node.log.reads == 1


def test_write_to_a_raft_store_goes_through_the_log() -> None:
    node = raft_node()
    entries = len(node.log.entries)
    assert b"can write only through call" in node.run("T.FAULT", "key", "write")
    assert node.run("T.KEYCALL", "key", "APPEND", "key", "1") == b":6\r\n"
    assert node.run("T.WIDECALL", "-", "APPEND", "key", "2") == b":7\r\n"
    queued = request("MULTI") + request("T.KEYCALL", "key", "APPEND", "key", "3") + request("T.UPPER", "key") + request("EXEC")
    assert node.raw(queued).endswith(b"*2\r\n:8\r\n" + bulk(b"VALUE123"))
    assert node.run("EVAL", "return redis.call('T.KEYCALL', KEYS[1], 'APPEND', KEYS[1], '4')", 1, "key") == b":9\r\n"
    assert len(node.log.entries) == entries + 4
    assert node.store().get(b"key") == b"value1234"


def test_write_after_an_incremental_read_of_a_raft_store_goes_through_the_log() -> None:
    node = raft_node()
    assert node.run("SET", "large", bytes(2 * WORK_AT_ONCE_BYTES)) == OK
    entries = len(node.log.entries)
    assert node.raw(request("BITCOUNT", "large") + request("SET", "key", "new")) == b":0\r\n" + OK
    assert len(node.log.entries) == entries + 1


def with_steps(steps: Callable[..., Any], flags: str = "readonly") -> Command:
    return command("old.steps", 1, flags, group="old", steps=steps)(lambda session, args: OK)


def _put(session: Any, args: list[bytes]) -> Any:
    value = yield b"v".upper
    session.store.put(b"key", value)
    return OK


def test_declared_steps_write_directly_unless_the_level_forbids_it() -> None:
    node = Node(with_steps(_put, "write"))
    assert node.run("OLD.STEPS") == OK
    assert node.run("GET", "key") == bulk(b"V")
    node = Node(with_steps(_put))
    node.run("SELECT", "accounts")
    assert b"lacks the flag write" in node.run("OLD.STEPS")
    assert node.store().get(b"key") is None


def test_declared_steps_may_reply_with_an_array_whose_last_element_fills_a_piece() -> None:
    elements = [b"small", bytes(OUTPUT_PIECE_BYTES)]

    def steps(session: Any, args: list[bytes]) -> Any:
        found = ArrayBuilder()
        for each in elements:
            found.add([each])
            yield
        return found.reply()

    assert Node(with_steps(steps)).run("OLD.STEPS") == bulks(elements)


def test_declared_steps_may_be_a_compiled_generator() -> None:
    class Compiled(Generator[Any, Any, bytes]):
        """Like a generator of Cython, it has the methods but not the type of Python's."""

        def send(self, value: Any) -> Any:
            raise StopIteration(OK)

        def throw(self, kind: Any, *more: Any) -> Any:
            raise kind

    assert Node(with_steps(lambda session, args: Compiled())).run("OLD.STEPS") == OK


@pytest.mark.parametrize("fault", [sys.exit, lambda: 1 / 0, lambda: 7, lambda: None])
def test_fault_in_declared_steps_harms_only_their_command(fault: Callable[[], Any]) -> None:
    def steps(session: Any, args: list[bytes]) -> Any:
        yield fault()

    node = Node(with_steps(steps))
    assert b"plug-in command 'old.steps'" in node.run("OLD.STEPS")
    assert node.run("SET", "key", "v") == OK


def test_short_walks_that_queue_behind_a_long_one_do_not_pause() -> None:
    def walk(steps: int) -> Any:
        yield from [None] * steps
        return OK

    clock, session = Clock(), Node().client.session
    scheduler = StepScheduler(clock, clock.seconds)
    replies: list[bytes] = []
    for steps in (STEPS_PER_SLICE_MAX_COUNT, *[0] * 50):
        scheduler.go(session, walk(steps), replies.append)
    assert not replies
    clock.pump([STEP_PAUSE_SECONDS] + [STEP_PAUSE_SECONDS / 100] * 100)
    assert replies == [OK] * 51


def test_stopwatch_times_each_step_and_join() -> None:
    clock = Clock()

    def slow(session: Any, args: list[bytes]) -> Any:
        for seconds in (0.04, 0.04, 1):
            clock.advance(seconds)
            yield
        return OK

    part = share_query("slow.part")(slow)
    whole = gather_command("slow.whole", 1, group="t")(lambda *_: Shares(part, [], lambda _: clock.advance(1) or OK))
    stopwatch = Stopwatch(clock, clock.seconds)
    node = Node(*stopwatch.over(Plugins(commands=(part, whole, with_steps(slow)))).commands)
    assert node.run("SLOW.WHOLE") == node.run("OLD.STEPS") == OK
    assert {name: each.count for name, each in stopwatch.slow.items()} == {"slow.part": 1, "slow.whole": 1, "old.steps": 1}


@pytest.mark.parametrize(
    ("rules", "prefix", "is_allowed"),
    [
        (["~doc:*"], "doc:", True),
        (["%R~d?c*"], "doc:a", True),
        (["%W~doc:*"], "doc:", False),
        (["~doc:*"], "doc", False),
        (["~doc:"], "doc:", False),
        (["~*:"], "doc:", False),
        (["~doc\\*"], "doc*", False),
        (["~doc[:*"], "doc:", False),
        (["~other*", "(~doc:* +@all)"], "doc:", True),
        (["~other*", "(~doc:* +get)"], "doc:", False),
    ],
)
def test_key_access_needs_a_pattern_for_every_key_with_the_prefix(rules: list[str], prefix: str, is_allowed: bool) -> None:
    node = Node(*COMMANDS)
    assert node.run("ACL", "SETUSER", "ann", "on", "nopass", "+@all", *rules) == node.run("AUTH", "ann", "-") == OK
    assert node.run("T.KEYS", prefix) == (b"*0\r\n" if is_allowed else b"-NOPERM No permissions to access a key\r\n")


def test_key_access_is_refused_in_commands_that_may_run_without_their_user() -> None:
    plain = command("t.plain", 1, "readonly", group="t")(lambda session, args: require_key_access(session, [b""]) or OK)
    assert b"only in a generator command" in Node(plain).run("T.PLAIN")


def test_replies_are_decoded() -> None:
    assert decode_reply(b"%1\r\n$1\r\na\r\n*3\r\n:1\r\n#f\r\n_\r\n") == {b"a": [1, False, None]}
    with pytest.raises(CommandError, match=r"^ERR no$"):
        decode_reply(b"-ERR no\r\n")
    with pytest.raises(ValueError, match="incomplete"):
        decode_reply(b"*2\r\n:1\r\n")


def test_objects_that_provide_the_interfaces_are_loaded(plugin_module: Callable[..., Any]) -> None:
    plugin_module(
        "objects",
        """
        from hypercache.interfaces import IAsyncCommand, IScatterGatherCommand
        from hypercache.resp.shares import Shares, share_query

        @share_query("my.part")
        def part(session, arguments):
            return bulk(arguments[0])

        @implementer(IPlugin, IAsyncCommand)
        class Slow:
            name, arity, flags, keys, group, since, summary, timeout = "my.slow", 1, {"readonly"}, (0, 0, 0), "my", "1", "", 1.0

            def function(self, session, arguments):
                return bulk((yield b"slow".upper))

        @implementer(IScatterGatherCommand)
        class Gather(Slow):
            name = "my.gather"

            def function(self, session, arguments):
                return Shares(part, [b"all"], b"".join)

        slow, gather = Slow(), Gather()
        negative = command("my.negative", 1, group="my", timeout=-1)(slow.function)
        later = command("my.later", 1, group="my", answers_later=True)(slow.function)
        """,
    )
    plugins = load_plugins(PluginSettings(strict=False))
    assert [each.reason for each in plugins.failed] == [
        "its timeout must be a positive number, not -1",
        "an asynchronous command cannot declare answers_later",
    ]
    assert Node(*plugins.commands).raw(request("MY.SLOW") + request("MY.GATHER")) == bulk(b"SLOW") + bulk(b"all")
