"""Handlers at a key, and commands from plug-ins, on an embedded node."""

import time
from random import Random

import pytest
import pytest_twisted
from twisted.internet.defer import gatherResults, succeed
from twisted.internet.task import Clock

from hypercache import Client, HandlerError, KeyRequest, Message, Node, Plugin, Request, connect, handles, listen
from hypercache.errors import CommandError, DeadlineError, InternalError, PluginError, RefusedError
from hypercache.framework.key_requests import KeyRequests
from hypercache.framework.plugin import messages_of
from hypercache.limits import MIB
from hypercache.persistence.stores.log import NOT_KEPT
from hypercache.plugin_loader import Plugins
from hypercache.slots import slot_of, tag_of
from hypercache.storage_tier.write_behind.service import NOT_DURABLE
from hypercache.wire import SCHEMA, ErrorCode, Extension

pytestmark = pytest.mark.medium


class Replies(Message, frozen=True):
    text: str


class NoError(HandlerError):
    pass


class Run(KeyRequest[Replies], frozen=True):
    ERRORS = (NoError,)
    name: str
    commands: list[str]

    def key(self):
        return self.name


class RunInRaft(Run, frozen=True):
    STORE = "agreed"


class Look(Run, frozen=True):
    IDEMPOTENT = True


class Call(Request[Replies], frozen=True):
    what: str


class Runner(Plugin):
    kept = None

    @handles(Run)
    @handles(RunInRaft)
    @handles(Look)
    def run(self, context, message):
        Runner.kept, replies = context, []
        for command in message.commands:
            if command == "refuse":
                raise NoError("no")
            if command == "crash":
                raise KeyError("secret")
            if command == "large":
                return Replies("x" * 9 * MIB)
            if command == "forget":
                return None
            replies.append(context.execute(*command.split()))
        return Replies(repr(replies))

    @handles(Call)
    async def call(self, context, message):
        if message.what == "request":
            return await self.request(Run("own", ["INCR own"]))
        if message.what == "script":
            return Replies(repr(await self.execute("EVAL", "return redis.call('INCR', KEYS[1])", 1, "n", store="agreed")))
        async with self.transaction("watched") as transaction:
            if message.what == "conflict":
                await self.execute("SET", "watched", 1)
            counted = transaction.execute("INCR", "watched")
        return Replies(repr(await counted))


@pytest_twisted.async_yield_fixture()
async def served(tmp_path, monkeypatch):
    """Yield a node with the plug-in, and a link to it."""
    messages = messages_of(Runner)
    plugins = Plugins(classes=(Runner,), messages=messages, schema=SCHEMA.extended(messages, "runner 1"))
    monkeypatch.setattr("hypercache.roles.base.load_plugins", lambda _: plugins)
    node = Node({"node.data_dir": str(tmp_path)})
    await node.start()
    await node.execute("HYPERCACHE.STORE", "CREATE", "agreed", "LEVEL", "raft")
    link = await connect(node.address, messages)
    yield node, link
    await link.close()
    await node.stop()


def stamp(sequence, seconds=5.0, counter=0):
    return Extension(stamp=(int((time.time() + seconds) * 1000) << 16 | counter) << 64 | sequence)


@pytest.mark.parametrize("cls", [Run, RunInRaft])
@pytest_twisted.ensureDeferred
async def test_a_handler_sees_its_own_writes_and_runs_atomically(served, cls):
    _, link = served
    commands = ["INCR a", "HSET {a}h f v", "HGETALL {a}h", "GET a"]
    responses = await gatherResults([link.request(cls("a", commands)) for _ in range(50)])
    assert {each.text for each in responses} == {repr([n, int(n == 1), {b"f": b"v"}, b"%d" % n]) for n in range(1, 51)}


@pytest.mark.parametrize("cls", [Run, RunInRaft])
@pytest_twisted.ensureDeferred
async def test_a_repetition_gets_the_first_outcome_and_a_late_one_does_not_run(served, cls):
    _, link = served
    once, first, second = link._connector.link.request, stamp(7), stamp(7, 6)
    assert [(await once(cls("n", ["INCR n"]), extension=first)).text for _ in range(2)] == ["[1]", "[1]"]
    for _ in range(2):
        with pytest.raises(NoError):
            await once(cls("n", ["INCR n", "refuse"]), extension=second)
    for late in (first, stamp(8, -6)):
        with pytest.raises(DeadlineError):
            await once(cls("n", ["INCR n"]), extension=late)
    with pytest.raises(RefusedError, match="too far ahead"):
        await once(cls("n", ["INCR n"]), extension=stamp(9, 3600))
    assert (await once(cls("n", ["INCR n"]))).text == "[3]"


@pytest_twisted.ensureDeferred
async def test_a_request_whose_response_is_lost_is_repeated_and_runs_once(served, monkeypatch):
    node, link = served
    lost = link._connector.link
    monkeypatch.setattr(lost, "dataReceived", lambda _: lost.cut("the response is lost"))
    monkeypatch.setattr(lost, "receive", lambda _: lost.cut("the response is lost"))
    assert (await link.request(Run("n", ["INCR n"]))).text == "[1]"
    assert (lost.connected_now, await node.get("n")) == (False, b"1")


@pytest_twisted.ensureDeferred
async def test_a_sequence_keeps_one_expiring_record_and_an_idempotent_request_none(served):
    node, link = served
    await link.request(Look("n", ["GET n"]), timeout=2)
    assert await node.execute("DBSIZE") == 0
    for _ in range(3):
        await link.request(Run("n", ["GET n"]), timeout=2)
    [record] = await node.execute("KEYS", "*")
    assert 2 < await node.execute("TTL", record) <= 12


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("SET other 1", "give it the hash tag"),
        ("MSET k 1 other 1", "give it the hash tag"),
        ("FLUSHALL", "only commands on keys"),
        ("PUBLISH news 1", "only commands on keys"),
        ("SPUBLISH k 1", "only commands on keys"),
        ("MOVE k 1", "only commands on keys"),
        ("COPY k {k}2 DB 1", "only commands on keys"),
        ("WATCH k", "only commands on keys"),
        ("EVAL return 1 k", "only commands on keys"),
        ("SORT k BY other*", "does not name"),
        ("NOSUCH k", "unknown command"),
        ("LPUSH k 1", "WRONGTYPE"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_a_command_that_could_leave_the_slot_or_that_fails_is_reported(served, command, error):
    node, link = served
    await node.set("k", "text")
    with pytest.raises(RefusedError, match=error) as refusal:
        await link.request(Run("k", [command]))
    assert (refusal.value.code, await node.execute("KEYS", "*")) == (ErrorCode.COMMAND_REFUSED, [b"k"])


@pytest_twisted.ensureDeferred
async def test_an_exception_is_hidden_and_the_context_ends_with_the_handler(served, log_lines):
    node, link = served
    with pytest.raises(InternalError, match="internal error, reference") as refusal:
        await link.request(Run("k", ["SET k 1", "crash"]))
    assert "secret" not in str(refusal.value)
    assert any(line.startswith("handling Run failed") for line in log_lines)
    with pytest.raises(Exception, match="the handler has returned"):
        Runner.kept.execute("SET", "k", 2)
    assert await node.get("k") == b"1"


@pytest.mark.parametrize("cls", [Run, RunInRaft])
@pytest.mark.parametrize(("mistake", "reason"), [("large", "the limit at a key"), ("forget", "NoneType instead of Replies")])
@pytest_twisted.ensureDeferred
async def test_a_bad_response_is_no_refusal_and_its_handler_runs_once(served, cls, mistake, reason, log_lines):
    _, link = served
    request = stamp(7)
    for _ in range(2):
        with pytest.raises(InternalError, match=reason):
            await link._connector.link.request(cls("n", ["INCR n", mistake]), extension=request)
    assert (await link.request(cls("n", ["GET n"]))).text == "[b'1']"


@pytest_twisted.ensureDeferred
async def test_a_link_leaves_a_silent_node(served):
    node, _ = served
    link = await connect(node.address, [Run], settings={"cluster.silence": 0.2})
    link._connector.link.transport.stopReading()
    assert (await link.request(Run("n", ["INCR n"]), timeout=30)).text == "[1]"
    assert await node.get("n") == b"1"
    await link.close()


@pytest_twisted.ensureDeferred
async def test_a_full_store_refuses_only_the_first_write(served):
    node, link = served
    await node.set("k", 1)
    await node.execute("CONFIG", "SET", "maxmemory", 1)
    for command in ("INCR k", "GET k"):
        with pytest.raises(RefusedError, match="OOM"):
            await link.request(Run("k", [command]))
    assert ((await link.request(Look("k", ["GET k"]))).text, await node.execute("DBSIZE")) == ("[b'1']", 1)
    assert (await link.request(Run("k", ["GET k", "DEL k", "INCR k"]))).text == "[b'1', 1, 1]"


@pytest_twisted.ensureDeferred
async def test_only_the_whole_code_of_an_error_makes_it_transient(served):
    _, link = served
    create = Run("s", ["XGROUP CREATE s group $ MKSTREAM"])
    await link.request(create)
    with pytest.raises(RefusedError, match="BUSYGROUP"):
        await link.request(create)


@pytest.mark.parametrize("error", [NOT_KEPT, NOT_DURABLE, "UNKNOWN the link was lost"])
@pytest_twisted.ensureDeferred
async def test_an_error_after_the_handler_has_run_is_no_refusal(served, monkeypatch, error):
    node, link = served
    execute, errors = Client.execute, [CommandError(error)]

    def fail_once(reply):
        if errors:
            raise errors.pop()
        return reply

    monkeypatch.setattr(Client, "execute", lambda *arguments: execute(*arguments).addCallback(fail_once))
    assert ((await link.request(Run("n", ["INCR n"]))).text, errors, await node.get("n")) == ("[1]", [], b"1")


def test_a_stamp_from_before_a_step_of_the_clock_is_not_continued():
    requests, stamps = KeyRequests(Clock(), Random(1)), []
    for now_ms in (1_000_000, 1_100_000, 1_000_000):
        requests.request(lambda stamp, _: succeed(stamps.append(stamp)), 5, now_ms)
    assert [each >> 80 for each in stamps] == [1_005_000, 1_105_000, 1_005_000]
    assert len({each % (1 << 64) for each in stamps}) == 2


@pytest_twisted.ensureDeferred
async def test_a_step_of_the_programs_clock_does_not_move_its_deadlines(served, monkeypatch):
    _, link = served
    with monkeypatch.context() as patch:
        patch.setattr(link._connector.clock, "seconds", lambda: time.time() + 100)
        assert abs(link._connector.peer_time_ms() / 1000 - time.time()) < 5


@pytest_twisted.ensureDeferred
async def test_a_plugin_runs_scripts_transactions_and_requests(served):
    _, link = served
    assert [(await link.request(Call(what))).text for what in ("script", "transaction", "request")] == ["1", "1", "[1]"]


@pytest_twisted.ensureDeferred
async def test_a_program_has_no_keys():
    port = await listen("127.0.0.1:0", plugins=[Runner])
    link = await connect(port.address, [Run])
    with pytest.raises(RefusedError, match="only nodes and proxies run commands"):
        await link.request(Run("k", []))
    await link.close()
    await port.stop()


def test_a_handler_at_a_key_needs_a_key_and_cannot_wait():
    class Keyless(KeyRequest[Replies], frozen=True):
        pass

    async def waits(self, context, message):
        pass

    for cls, reason in ((Keyless, "must define the method key"), (Run, "cannot be async")):
        waits.__dict__.clear()
        with pytest.raises(PluginError, match=reason):
            listen("127.0.0.1:0", plugins=[type("Bad", (Plugin,), {"run": handles(cls)(waits)})])


@pytest.mark.parametrize("key", [b"plain", b"a{tag}b", b"", b"a}b", b"{}", b"{}{x}", b"{a", b"}{", b"{{a}}"])
def test_a_record_is_in_the_slot_of_its_key(key):
    assert slot_of(b"record:{%b}:1" % tag_of(key)) == slot_of(key)
