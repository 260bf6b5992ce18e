"""Mistakes and incompatible versions of custom messages fail one request at once, with the cause, and never the link."""

import sys
from types import SimpleNamespace

import pytest
import pytest_twisted
from twisted.internet import reactor
from twisted.internet.defer import Deferred, DeferredQueue
from twisted.internet.task import deferLater

from hypercache import Message, Node, connect
from hypercache.errors import InternalError, RefusedError, SchemaError
from hypercache.limits import MIB
from hypercache.net.streams.stream import REFUSED
from hypercache.wire import ErrorCode
from hypercache.wire.kinds import length, text, trailing_flag, u8, u32
from tests.framework.custom_links import declared

TEXT = (length("words", 4), text("words"))
Ping, Pong = declared("Ping", 0xA0, answer=0xA1), declared("Pong", 0xA1)
Greet, Greeted = declared("Greet", 0x90, *TEXT, answer=0x91), declared("Greeted", 0x91, *TEXT)


@pytest.fixture(autouse=True)
def _versions(monkeypatch):
    for name, version in (("old", "1.0"), ("new", "1.1")):
        monkeypatch.setitem(sys.modules, name, SimpleNamespace(__version__=version))


async def opened(links, messages, handlers, callers=None):
    callers = callers or messages
    link, _ = await links.open([*messages, Ping, Pong], {Ping: lambda *_: Pong(), **handlers}, callers=[*callers, Ping, Pong])
    return link


async def refusal(link, request, kind=RefusedError):
    with pytest.raises(kind) as caught:
        await link.request(request)
    assert await link.request(Ping()) == Pong()
    return caught.value


@pytest.mark.parametrize("size", [1, pytest.param(17 * MIB, marks=pytest.mark.medium)])
@pytest.mark.parametrize("changed", ["Greet", "Greeted"])
@pytest_twisted.ensureDeferred
async def test_request_that_would_be_misread_is_refused_before_it_runs(links, changed, size):
    ran = []
    new_greet = declared("Greet", 0x90, *([u32("ttl")] * (changed == "Greet")), *TEXT, answer=0x91, module="new")
    new_greeted = declared("Greeted", 0x91, *([u32("ttl")] * (changed == "Greeted")), *TEXT, module="new")
    link = await opened(links, [Greet, Greeted], {Greet: lambda _, message: ran.append(message)}, [new_greet, new_greeted])
    error = await refusal(link, new_greet(*([0] * (changed == "Greet")), "x" * size))
    assert error.text == f"{changed} of new 1.1 does not fit that of old 1.0: the field 'words' has another place or size"
    assert (error.code, ran) == (ErrorCode.MALFORMED_MESSAGE, [])


@pytest.mark.parametrize("size", [1, pytest.param(17 * MIB, marks=pytest.mark.medium)])
@pytest_twisted.ensureDeferred
async def test_request_or_response_that_cannot_be_decoded_fails_that_request(links, size):
    old = [declared("Ask", 0x90, answer=0x91, a=str), declared("Reply", 0x91, a=str)]
    new = [declared("Ask", 0x90, answer=0x91, module="new", a=list[str] | str), declared("Reply", 0x91, module="new", a=str, b=int)]
    link = await opened(links, old, {old[0]: lambda _, message: old[1](message.a)}, new)
    error = await refusal(link, new[0](["x" * size]))
    assert error.text == "Ask of new 1.1 does not fit that of old 1.0: Expected `str`, got `array` - at `$.a`"
    error = await refusal(link, new[0]("x" * size))
    assert error.text == "Reply of old 1.0 does not fit that of new 1.1: Object missing required field `b`"


@pytest_twisted.ensureDeferred
async def test_exception_in_the_check_of_a_message_fails_only_that_request(links):
    class Checked(Message, frozen=True):
        TYPE, ANSWER, PARTS = 0x90, 0xA1, (u8("a"),)
        a: int

        def __post_init__(self):
            raise KeyError("a is wrong")

    unchecked = declared("Checked", 0x90, u8("a"), answer=0xA1)
    link = await opened(links, [Checked], {Checked: lambda *_: Pong()}, [unchecked])
    assert "a is wrong" in (await refusal(link, unchecked(1))).text


@pytest.mark.parametrize("size", [1, pytest.param(17 * MIB, marks=pytest.mark.medium)])
@pytest_twisted.ensureDeferred
async def test_stream_ends_at_a_message_that_cannot_be_decoded(links, size):
    item, received, ended = declared("Item", 0x90, a=int), [], Deferred()
    link = await opened(links, [item], {item: lambda _, message: received.append(message.a)})
    stream = link.open_stream()
    stream.on_end = ended.callback
    for value in (1, "x" * size, 3):
        if not stream.full:
            link.send_on(stream, item(value))
    assert (await ended, received) == (REFUSED, [1])
    assert await link.request(Ping()) == Pong()


@pytest_twisted.ensureDeferred
async def test_one_way_message_that_cannot_be_decoded_is_skipped(links):
    note, received = declared("Note", 0x90, a=int), DeferredQueue()
    link = await opened(links, [note], {note: lambda _, message: received.put(message.a)})
    link.send(note("text"))
    link.send(note(2))
    assert await received.get() == 2


@pytest.mark.parametrize("is_async", [False, True])
@pytest.mark.parametrize(
    ("result", "reason"),
    [
        (None, "the handler of Greet returned None instead of a response"),
        (b"hi", "the handler of Greet returned a bytes instead of a Message"),
        (declared("Untyped", -1, u8("a"))(1), "the handler of Greet returned a Untyped, which has no valid TYPE"),
        (Pong(), "the handler responded with Pong (0xa1), but the request's ANSWER is 0x91"),
    ],
)
@pytest_twisted.ensureDeferred
async def test_wrong_result_of_a_handler_names_itself(links, is_async, result, reason):
    handle = (lambda *_: deferLater(reactor, 0, lambda: result)) if is_async else lambda *_: result
    link = await opened(links, [Greet, Greeted], {Greet: handle})
    assert (await refusal(link, Greet("hi"), InternalError)).text == reason


@pytest_twisted.ensureDeferred
async def test_response_that_the_caller_has_not_listed_names_itself(links):
    link = await opened(links, [Greet, Greeted], {Greet: lambda *_: Greeted("hi")}, [Greet])
    assert "type 0x91, which is not among the caller's messages" in (await refusal(link, Greet("hi"))).text


@pytest_twisted.ensureDeferred
async def test_message_without_an_answer_or_a_type_is_refused_by_the_sender(links):
    link = await opened(links, [Greet, Greeted], {})
    assert "Greeted declares no response" in str(await refusal(link, Greeted("hi"), SchemaError))
    untyped = declared("Untyped", -1, u8("a"), answer=0x91)(1)
    for send in (link.send, lambda message: link.send_on(link.open_stream(), message)):
        with pytest.raises(SchemaError, match="Untyped has PARTS, and so needs a TYPE"):
            send(untyped)
    assert "Untyped has PARTS, and so needs a TYPE" in str(await refusal(link, untyped, SchemaError))


@pytest_twisted.ensureDeferred
async def test_response_keeps_its_trailing_flag(links):
    flagged = declared("Flagged", 0x91, u8("a"), trailing_flag("is_last"))
    link = await opened(links, [Greet, flagged], {Greet: lambda *_: flagged(1, True)})
    assert await link.request(Greet("")) == flagged(1, True)


@pytest_twisted.ensureDeferred
async def test_response_that_is_returned_again_has_its_current_values(links):
    listed = declared("Listed", 0x91, words=list[str])
    response = listed([])
    link = await opened(links, [Greet, listed], {Greet: lambda _, message: response.words.append(message.words) or response})
    assert [(await link.request(Greet(words))).words for words in "ab"] == [["a"], ["a", "b"]]


@pytest_twisted.ensureDeferred
async def test_heartbeat_of_a_program_keeps_its_link_to_a_node(tmp_path):
    node = Node({"node.data_dir": tmp_path})
    await node.start()
    try:
        link = await connect(node.address, [Ping, Pong])
        connection, heartbeats = link._connector.link, []
        request = connection.request
        connection.request = lambda message, timeout: heartbeats.append(request(message)) or Deferred()
        for _ in range(2):
            link._connector._send_heartbeat()
            assert (await heartbeats.pop()).status == 0
        assert connection.usable
        link.lose("done")
    finally:
        await node.stop()


@pytest.mark.parametrize("node_id", [1, 2])
@pytest_twisted.ensureDeferred
async def test_a_program_with_the_ids_of_a_node_is_no_duplicate_of_it_or_of_its_cluster(tmp_path, node_id):
    node = Node({"node.data_dir": tmp_path, "node.id": 1, "cluster.id": 7})
    await node.start()
    link = await connect(node.address, settings={"node.id": node_id, "cluster.id": 7}, reconnect=False)
    with pytest.raises(RefusedError):
        await link.request(Ping())
    assert await node.set("key", "value")
    await node.stop()


@pytest_twisted.ensureDeferred
async def test_a_class_a_text_a_missing_handler_and_a_wrong_value_name_themselves(links):
    named = declared("Named", 0x92, answer=0xA1, words=str)
    link = await opened(links, [Greet, Greeted, named], {named: lambda *_: Pong()})
    assert str(await refusal(link, Ping, SchemaError)) == "the class Ping cannot be sent; send an instance of a Message"
    with pytest.raises(SchemaError, match="a str cannot be sent"):
        link.send("hi")
    assert (await refusal(link, Greet("hi"))).text == "there is no handler for Greet"
    assert (await refusal(link, named(5))).text == "Named is invalid: Expected `str`, got `int` - at `$.words`"
