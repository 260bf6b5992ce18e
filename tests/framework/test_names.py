"""A message is identified by its full name, so any two plug-ins work together, and no message reaches another's handler."""

import msgspec
import pytest
import pytest_twisted

from hypercache import Message, Plugin, Request, StreamRequest, connect, handles, listen
from hypercache.errors import InternalError, PluginError, RefusedError, SchemaError
from hypercache.framework._admission import LinkAdmission
from hypercache.interfaces import IPluginClass
from hypercache.limits import MIB
from hypercache.wire import SCHEMA, ErrorCode
from hypercache.wire.kinds import u8
from hypercache.wire.schema import plugin_of
from tests.framework.custom_links import declared


class Said(Message, frozen=True):
    text: str


class Say(Request[Said], frozen=True):
    NAMESPACE = "speech"
    text: str


class Count(StreamRequest[Said], frozen=True):
    last: int


def plugin(name, message_name, message_type):
    """Return a plug-in that responds with its name, and its request."""
    response = declared("Done", message_type + 1 if message_type > 0 else -1, namespace=name, text=str)
    request = declared(message_name, message_type, answer=response.TYPE, namespace=name, text=str)
    handler = handles(request)(lambda self, context, message: response(f"{name} {message.text}"))
    return type(name, (Plugin,), {"messages": (response,), "handle": handler}), request, response


@pytest.fixture
def opened():
    ports, links = [], []

    async def open_link(plugins, messages):
        ports.append(port := await listen("127.0.0.1:0", plugins=plugins))
        links.append(
            link := await connect(
                port.address,
                plugins=[each for each in messages if issubclass(each, Plugin)],
                messages=[each for each in messages if issubclass(each, Message)],
            )
        )
        return link

    yield open_link
    for link in links:
        pytest_twisted.blockon(link.close())
    for port in ports:
        pytest_twisted.blockon(port.stop())


def test_a_named_message_has_its_name_and_a_map_in_one_type():
    assert Say("hi").encode_frame()[4:6] == b"\x01\xf0"
    assert Say("hi").encode_payload() == b"\x0aspeech.Say" + msgspec.msgpack.encode({"text": "hi"})
    assert Said.ID == "tests.framework.test_names.Said"


@pytest.mark.parametrize("size", [1, pytest.param(17 * MIB, marks=pytest.mark.medium)])
@pytest_twisted.ensureDeferred
async def test_requests_and_streams_need_no_numbers_and_no_list(links, size):
    async def count(stream, message):
        for number in range(message.last):
            await stream.send(Said(str(number)))

    link, accepted = await links.open([], {Say: lambda _, message: Said(message.text), Count: count}, callers=[Say, Count])
    assert await link.request(Say("x" * size)) == Said("x" * size)
    assert [each.text async for each in link.stream(Count(2))] == ["0", "1"]
    stats = accepted.factory.metrics.message_stats()
    assert (stats["Say_received"], stats["Count_received"], stats["Said_sent"]) == (1, 1, 3)


@pytest.mark.parametrize("name", ["Read", "Erase"], ids=["the same name", "another name"])
@pytest.mark.parametrize("message_type", [0x80, -1], ids=["numbered", "named"])
@pytest_twisted.ensureDeferred
async def test_a_message_never_reaches_the_handler_of_another_plugin(opened, name, message_type):
    _, read, done = plugin("reader", "Read", message_type)
    link = await opened([plugin("eraser", name, message_type)[0]], [read, done])
    with pytest.raises(RefusedError, match=r"reader\.Read") as refusal:
        await link.request(read("account"))
    assert type(refusal.value) is RefusedError


@pytest.mark.parametrize("callers", [(0,), (1,), (0, 1), (1, 0)])
@pytest.mark.parametrize("installed", [(0, 1), (1, 0), (0,), (1,)])
@pytest.mark.parametrize("message_type", [0x80, -1], ids=["numbered", "named"])
@pytest_twisted.ensureDeferred
async def test_two_plugins_with_the_same_types_and_names_work_together(opened, message_type, installed, callers):
    both = [plugin(name, "Get", message_type) for name in ("one", "two")]
    link = await opened([both[each][0] for each in installed], [both[each][0] for each in callers])
    # The first request may leave before the peer's declarations have arrived.
    for index in callers * 2:
        cls, request, response = both[index]
        if index in installed:
            assert await link.request(request("hi")) == response(f"{cls.name} hi")
        else:
            with pytest.raises(RefusedError):
                await link.request(request("hi"))


@pytest_twisted.ensureDeferred
async def test_a_shared_type_keeps_its_bytes_for_a_peer_that_has_one_of_the_plugins(opened, log_lines):
    both = [plugin(name, "Get", 0x80) for name in ("one", "two")]
    link = await opened([each[0] for each in both], both[1][1:])
    # Such a peer of 0.7.0 cannot decode the type 0xF0.
    link.factory.router.decoding._declared[0xF0] = declared("Nothing", 0xF0, u8("size"), namespace="nothing")
    assert await link.request(both[1][1]("hi")) == both[1][2]("two hi")


@pytest_twisted.ensureDeferred
async def test_an_unknown_name_and_a_wrong_response_fail_only_their_request(links):
    class Other(Request[Said], frozen=True):
        pass

    link, _ = await links.open([], {Say: lambda _, message: message}, callers=[Say, Other])
    with pytest.raises(RefusedError, match=r"unknown message 'tests\.framework\.test_names\.Other'") as refusal:
        await link.request(Other())
    assert refusal.value.code == ErrorCode.UNKNOWN_MESSAGE_TYPE
    with pytest.raises(InternalError, match="responded with Say instead of Said"):
        await link.request(Say("hi"))


def test_bad_declarations_are_refused_with_the_cause():
    with pytest.raises(SchemaError, match="must be a subclass of Message, which is defined before Early"):

        class Early(Request["Late"], frozen=True):
            pass

    with pytest.raises(SchemaError, match=r"the name speech\.Say is taken"):
        SCHEMA.extended([Say, declared("Say", -1, namespace="speech")])
    with pytest.raises(SchemaError, match="has PARTS, and so needs a TYPE"):
        SCHEMA.extended([declared("Fixed", -1, u8("size"))])
    with pytest.raises(SchemaError, match="longer than 255 bytes"):
        declared("Long", -1, namespace="x" * 251)


class Speaker(Plugin):
    @handles(Say)
    def say(self, context, message):
        return Said(message.text)


class Counter(Plugin):
    messages = (Say,)

    @handles(Count)
    async def count(self, stream, message):
        await stream.send(Said(str(message.last)))


@pytest.mark.parametrize("plugins", [(Speaker, Counter), (Counter, Speaker)])
@pytest_twisted.ensureDeferred
async def test_plugins_share_classes_and_a_request_belongs_to_the_one_that_handles_it(opened, plugins):
    link = await opened(plugins, [Say, Count])
    async with link.stream(Count(2)) as stream:
        assert (await link.request(Say("hi")), await anext(stream)) == (Said("hi"), Said("2"))
    admission = LinkAdmission()
    for each in plugins:
        admission.admit(IPluginClass, each, __name__)
    assert [plugin_of(admission.schema.owners[each.ID]) for each in (Say, Count)] == ["speaker", "counter"]
    with pytest.raises(PluginError, match="the plug-in speaker handles Say too"):
        admission.admit(IPluginClass, type("Second", (Speaker,), {}), __name__)
