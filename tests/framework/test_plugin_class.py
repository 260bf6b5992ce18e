"""A subclass of `Plugin` behaves the same in a node, behind `listen` and behind `connect`."""

import sys
from types import ModuleType

import msgspec
import pytest
import pytest_twisted
from prometheus_client import generate_latest
from twisted.internet.defer import Deferred, ensureDeferred

import hypercache.plugins
from hypercache import Client, LinkFactory, Message, Node, Plugin, connect, handles, listen
from hypercache.errors import CommandError, PluginError, RefusedError
from hypercache.resp.replies import bulk
from hypercache.resp.table import command
from tests.framework.custom_links import declared
from tests.net.sockets import turns, until

Ask, Answer = declared("Ask", 0x90, answer=0x91), declared("Answer", 0x91, text=str)
Note, Other = declared("Note", 0x92), declared("Other", 0xA0)
EVENTS = []


class Greeter(Plugin):
    messages = Ask, Answer, Note

    class Settings(msgspec.Struct):
        greeting: str = "hello"
        fails_in: str = ""

    def note(self, event):
        EVENTS.append(event)
        if event == self.settings.fails_in:
            raise KeyError(event)

    async def start(self):
        await turns(1)
        self.asked = self.counter("asked", "Requests.")
        self.note("start")

    async def stop(self):
        await turns(1)
        self.note("stop")

    def peer_up(self, link):
        assert link in self.peers
        self.note("up")

    async def peer_down(self, link):
        assert link not in self.services.peers()
        self.note("down")

    @handles(Ask)
    async def ask(self, context, message):
        self.note("ask" if context.link in self.services.peers() else "stranger")
        self.asked.inc()
        self.broadcast(Note())
        await turns(5)
        return Answer(self.settings.greeting)


@command("greeter.greeting", arity=1, flags="fast", group="greeter", summary="Returns the greeting.")
def greeting(session, arguments):
    return bulk(Greeter.of(session).settings.greeting.encode())


@command("greeter.store", arity=2, flags="write", keys=(1, 1, 1), group="greeter", summary="Stores the greeting.")
def store(session, arguments):
    session.store.put(arguments[1], Greeter.of(session).settings.greeting.encode())
    return bulk(session.store.get(arguments[1]))


@command("greeter.later", arity=1, flags="readonly", group="greeter", summary="Returns the greeting after a step.")
def later(session, arguments):
    yield
    return bulk(Greeter.of(session).settings.greeting.encode())


@pytest.fixture(autouse=True)
def _installed(tmp_path, monkeypatch):
    EVENTS.clear()
    (tmp_path / "greeter.py").touch()
    module = ModuleType("hypercache.plugins.greeter")
    vars(module).update(Plugin=Plugin, Greeter=Greeter, greeting=greeting, store=store, later=later)
    monkeypatch.setattr(hypercache.plugins, "__path__", [str(tmp_path)])
    monkeypatch.setitem(sys.modules, module.__name__, module)


class InNode:
    async def start(self, tmp_path, settings, handlers):
        self.node = Node({"node.data_dir": tmp_path / "data", "cluster.listen": "0", **settings})
        await self.node.start()
        self.address, self.stop = self.node.address, self.node.stop
        return await connect(self.address, Greeter.messages, handlers, reconnect=False)


class BehindListen:
    async def start(self, tmp_path, settings, handlers):
        port = await listen("127.0.0.1:0", settings=settings, plugins=[Greeter])
        self.address, self.stop = port.address, port.stop
        return await connect(self.address, Greeter.messages, handlers, reconnect=False)


class BehindConnect:
    async def start(self, tmp_path, settings, handlers):
        self._port = await listen("127.0.0.1:0", Greeter.messages, handlers)
        self._link = await connect(self._port.address, settings=settings, plugins=[Greeter])
        return self._port.links[0]

    async def stop(self):
        self._link.retire("done")
        await until(lambda: "stop" in EVENTS)
        await self._port.stop()


everywhere = pytest.mark.parametrize("place", [InNode(), BehindListen(), BehindConnect()], ids=lambda each: type(each).__name__)


@everywhere
@pytest.mark.parametrize("fails_in", ["", "up", "down", "stop"])
@pytest_twisted.ensureDeferred
async def test_hooks_enclose_the_requests_and_a_stop_answers_the_last_one(place, tmp_path, log_lines, fails_in):
    notes = []
    settings = {"plugins.greeter.greeting": "hi", "plugins.greeter.fails_in": fails_in}
    link = await place.start(tmp_path, settings, {Note: lambda _, note: notes.append(note)})
    response = link.request(Ask())
    await until(lambda: notes)
    await place.stop()
    assert await response == Answer("hi")
    assert EVENTS == ["start", "up", "ask", "down", "stop"]
    assert sum("of the plug-in greeter failed" in line for line in log_lines) == bool(fails_in)


@pytest.mark.parametrize("place", [InNode(), BehindListen()], ids=["node", "listen"])
@pytest_twisted.ensureDeferred
async def test_only_programs_with_its_messages_are_peers_and_a_cut_ends_them(place, tmp_path):
    link = await place.start(tmp_path, {}, {})
    stranger = await connect(place.address, [Other], reconnect=False)
    await link.request(Ask())
    for each in (stranger, link):
        each.cut("done")
    await until(lambda: "down" in EVENTS)
    await place.stop()
    assert EVENTS == ["start", "up", "ask", "down", "stop"]


@pytest_twisted.ensureDeferred
async def test_a_node_is_the_peer_of_a_program_until_its_dropped_link_is_lost(tmp_path):
    node = Node({"node.data_dir": tmp_path / "data"})
    await node.start()
    link = await connect(node.address, plugins=[Greeter])
    await until(lambda: EVENTS == ["start", "start", "up", "up"])
    del link
    await node.stop()
    await until(lambda: sorted(EVENTS[4:]) == ["down", "down", "stop", "stop"])


@pytest_twisted.ensureDeferred
async def test_a_link_that_closes_is_a_peer_for_as_long_as_its_messages_arrive(tmp_path):
    place = BehindListen()
    link = await place.start(tmp_path, {}, {})
    await until(lambda: "up" in EVENTS)
    stopping = place.stop()
    response = link.request(Ask())
    await stopping
    assert (await response, EVENTS) == (Answer("hello"), ["start", "up", "ask", "down", "stop"])


@pytest_twisted.ensureDeferred
async def test_each_node_of_a_process_gives_its_commands_its_own_instance(tmp_path):
    nodes = [Node({"node.data_dir": tmp_path / name, "plugins.greeter.greeting": name}) for name in ("one", "two")]
    for node in nodes:
        await node.start()
    assert [await node.execute("GREETER.GREETING") for node in nodes] == [b"one", b"two"]
    for node in nodes:
        await node.stop()


@pytest_twisted.ensureDeferred
async def test_every_kind_of_command_reaches_the_instance(tmp_path):
    node = Node({"node.data_dir": tmp_path / "data"})
    await node.start()
    assert await node.execute("GREETER.LATER") == b"hello"
    assert await node.execute("EVAL", "return redis.call('GREETER.STORE', KEYS[1])", 1, "key") == b"hello"
    for level in ("quorum", "raft"):
        await node.execute("HYPERCACHE.STORE", "CREATE", level, "LEVEL", level)
        client = Client(f"127.0.0.1:{node.port}", database=level)
        assert await client.execute("GREETER.STORE", "key") == b"hello"
        await client.close()
    await node.stop()


@pytest_twisted.ensureDeferred
async def test_a_node_that_is_not_strict_runs_without_a_plugin_whose_start_fails(tmp_path, log_lines):
    place = InNode()
    link = await place.start(tmp_path, {"plugins.greeter.fails_in": "start", "plugins.strict": False}, {})
    with pytest.raises(RefusedError):
        await link.request(Ask())
    with pytest.raises(CommandError, match="the plug-in greeter is not running"):
        await place.node.execute("GREETER.GREETING")
    await place.stop()
    assert EVENTS == ["start"]
    assert any("the plug-in greeter failed to start: KeyError" in line for line in log_lines)


@pytest_twisted.ensureDeferred
async def test_a_failed_start_of_a_program_stops_the_earlier_plugins():
    class Broken(Plugin):
        def start(self):
            raise OSError("no database")

    with pytest.raises(PluginError, match="broken failed to start: OSError: no database"):
        await listen("127.0.0.1:0", plugins=[Greeter, Broken])
    assert EVENTS == ["start", "stop"]


@pytest_twisted.ensureDeferred
async def test_a_stop_during_the_start_of_a_node_still_stops_the_plugin(tmp_path, monkeypatch):
    may_start = Deferred()
    monkeypatch.setattr(Greeter, "start", lambda self: EVENTS.append("start") or may_start)
    node = Node({"node.data_dir": tmp_path / "data"})
    starting = ensureDeferred(node.start()).addErrback(lambda _: None)
    await until(lambda: EVENTS)
    stopping = ensureDeferred(node.stop())
    await turns()
    may_start.callback(None)
    await stopping
    await starting
    await until(lambda: EVENTS == ["start", "stop"])


@pytest_twisted.ensureDeferred
async def test_a_failing_gauge_hides_no_other_metric(log_lines):
    factory = LinkFactory([Greeter])
    await factory.start()
    plugin = factory.plugins["greeter"]
    plugin.gauge("broken", "Fails.").set_function(lambda: 1 / 0)
    plugin.histogram("sizes", "Sizes.", ["kind"], buckets=[10]).labels('a "b"').observe(3)
    assert b'greeter_sizes_bucket{kind="a \\"b\\"",le="10.0"} 1.0' in generate_latest(factory.registry)
    assert any("greeter_broken" in line for line in log_lines)
    await factory.stop()


def test_a_subclass_inherits_and_overrides_handlers():
    class Louder(Greeter):
        def ask(self, context, message):
            return Answer("HELLO")

    assert (Louder.name, LinkFactory([Louder]).plugins) == ("louder", {})


@pytest.mark.parametrize(
    ("members", "reason"),
    [
        ({"messages": (Note,), "a": handles(Note)(lambda *_: None), "b": handles(Note)(lambda *_: None)}, "2 handlers of Note"),
        ({"messages": (Ask,)}, "no message has the type 0x91 of its answer"),
        ({"messages": Note}, "must be a tuple"),
        ({"Settings": type("Settings", (), {})}, r"must be a msgspec\.Struct"),
        ({"name": "My-Plugin"}, "lower-case letter"),
        ({"name": "strict"}, "is built in"),
        ({"settings": Greeter.Settings}, "must be named Settings"),
        ({"messages": (msgspec.defstruct("Field", [("TYPE", int, 0x90)], bases=(Message,)),)}, "without an annotation"),
    ],
)
def test_a_bad_class_is_refused_with_the_reason(members, reason):
    with pytest.raises(PluginError, match=reason):
        LinkFactory([type("Bad", (Plugin,), members)])


def test_an_instance_in_place_of_the_class_says_so():
    with pytest.raises(TypeError, match=r"use the class Greeter and not Greeter\(\)"):
        Greeter()


def test_handles_without_a_message_says_so():
    with pytest.raises(TypeError, match=r"as in @handles\(Ping\)"):
        handles(lambda *_: None)
