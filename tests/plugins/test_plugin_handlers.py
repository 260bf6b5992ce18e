"""Message handlers from plug-ins, and schema requests."""

import json
from typing import TYPE_CHECKING, Any, ClassVar

import msgspec
import pytest
import pytest_twisted
from twisted.logger import ILogObserver, globalLogPublisher
from zope.interface import implementer

from hypercache import Node, connect, listen
from hypercache.config import PluginSettings, Settings
from hypercache.errors import AuthenticationError, HandlerError, InternalError, PluginError
from hypercache.framework._host import factory_handlers
from hypercache.interfaces import IMessageHandler
from hypercache.net.peers.handler_registry import Router
from hypercache.net.schema_handler import SchemaHandler
from hypercache.wire import SCHEMA, Message
from hypercache.wire.kinds import Part, u8
from hypercache.wire.messages import GenericError, SchemaRequest, SchemaResponse

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator


class Ping(Message, frozen=True):
    TYPE: ClassVar[int] = 0x90
    ANSWER: ClassVar[int] = 0x91
    PARTS: ClassVar[tuple[Part, ...]] = (u8("x"),)
    x: int


class Pong(Message, frozen=True):
    TYPE: ClassVar[int] = 0x91
    PARTS: ClassVar[tuple[Part, ...]] = (u8("x"),)
    x: int


@implementer(IMessageHandler)
class PingHandler:
    requires_auth = True

    def __init__(self, message_type: int = Ping.TYPE) -> None:
        self.message_type = message_type

    def handle(self, context: Any, message: Ping) -> Pong:
        return Pong(message.x)


class Factory:
    messages = (Ping, Pong)

    def __init__(self, name: str, make: Callable[[Any], Any]) -> None:
        self.name = name
        self.handlers = make


class FewServices(msgspec.Struct):
    settings: Settings


@pytest.fixture
def failures() -> Iterator[list[str]]:
    logged: list[str] = []

    @implementer(ILogObserver)
    def note(event: Any) -> None:
        if "log_failure" in event:
            logged.append(event["reason"])

    globalLogPublisher.addObserver(note)
    yield logged
    globalLogPublisher.removeObserver(note)


def made(*factories: Factory, strict: bool = True) -> list[Any]:
    services: Any = FewServices(Settings(plugins=PluginSettings(strict=strict)))
    return [handler for each in factories for handler in factory_handlers(each, services, is_strict=strict)]


def test_plugin_handlers_get_the_node_services_and_register_in_the_router() -> None:
    given: list[Any] = []

    def make(services: Any) -> list[PingHandler]:
        given.append(services.settings)
        return [PingHandler()]

    handlers = made(Factory("ping", make))
    assert given == [Settings()]
    router = Router(SCHEMA.extended((Ping, Pong)), handlers)
    assert router.handler_for(Ping.ID) is handlers[0]


@pytest.mark.parametrize(
    ("make", "reason"),
    [
        (lambda services: 1 / 0, "the plug-in bad failed to create its handlers: ZeroDivisionError: division by zero"),
        (lambda services: None, "the plug-in bad failed to create its handlers: TypeError: "),
        (lambda services: [object()], "the plug-in bad failed to create its handlers: it does not implement IMessageHandler: "),
        (lambda services: [PingHandler(0x32)], "the type 0x32 is not one of its message types"),
        (
            lambda services: [PingHandler(), PingHandler()],
            "the type 0x90 is not one of its message types, or already has a handler",
        ),
    ],
)
def test_a_factory_that_fails_is_logged_and_others_are_used(make: Callable[[Any], Any], reason: str, failures: list[str]) -> None:
    good = PingHandler()
    assert made(Factory("bad", make), Factory("good", lambda services: [good]), strict=False) == [good]
    (logged,) = failures
    assert reason in logged
    with pytest.raises(PluginError, match="the plug-in bad failed to create its handlers"):
        made(Factory("bad", make), strict=True)


def test_a_schema_request_is_answered_with_all_messages_plugins_included() -> None:
    schema = SCHEMA.extended((Ping, Pong))
    handler = SchemaHandler(schema)
    assert handler.requires_auth
    assert handler.message_type == SchemaRequest.TYPE
    context: Any = None
    answer = handler.handle(context, SchemaRequest())
    assert isinstance(answer, SchemaResponse)
    told = json.loads(SchemaResponse.decode_payload(answer.encode_payload()).schema)
    assert int(told["hash"], 16) == schema.hash() != SCHEMA.hash()
    assert told["messages"] == schema.as_data()
    assert {"type": 0x90, "name": "Ping", "parts": [{"kind": "u8", "name": "x"}]} in told["messages"]


def test_schema_over_the_frame_limit_is_refused() -> None:
    fields = {f"a_field_with_a_rather_long_name_{number:04}": int for number in range(1000)}
    wide: Any = msgspec.defstruct(
        "Wide",
        list(fields.items()),
        bases=(Message,),
        frozen=True,
        namespace={"TYPE": 0x92, "PARTS": tuple(u8(name) for name in fields), "__annotations__": {}},
    )
    context: Any = None
    answer = SchemaHandler(SCHEMA.extended((wide,))).handle(context, SchemaRequest())
    assert isinstance(answer, GenericError)
    assert (answer.error_code, answer.extra_data) == (4, 64 * 1024)


def test_responses_include_plugin_messages() -> None:
    assert SCHEMA.extended((Ping, Pong)).responses == SCHEMA.responses | {Ping.ID: Pong.ID}
    assert 0x33 in SCHEMA.responses.values()


@pytest_twisted.ensureDeferred
async def test_listen_and_connect_use_an_installed_auth_provider(example, tmp_path) -> None:
    settings = {}
    for name in ("right", "wrong"):
        (tmp_path / name).write_text(f"a passphrase that is {name}")
        settings[name] = {"security.auth": "passphrase", "security.key_file": tmp_path / name, "security.failure_delay": 0.01}
    port = await listen("127.0.0.1:0", [Ping, Pong], {Ping: lambda _, ping: Pong(ping.x)}, settings["right"])
    try:
        link = await connect(port.address, [Ping, Pong], settings=settings["right"], reconnect=False)
        assert await link.request(Ping(1)) == Pong(1)
        with pytest.raises(AuthenticationError):
            await connect(port.address, [Ping, Pong], settings=settings["wrong"])
    finally:
        await port.stop()


@pytest_twisted.ensureDeferred
async def test_node_passes_a_handler_error_to_the_caller_and_hides_other_exceptions(plugin_module, tmp_path) -> None:
    plugin_module(
        "refusing",
        """
        from hypercache.errors import HandlerError
        from tests.plugins.test_plugin_handlers import Factory, PingHandler

        class Refusing(PingHandler):
            async def handle(self, context, message):
                raise HandlerError("not today") if message.x else OSError("secret")

        @implementer(IPlugin, IMessageHandlerFactory)
        class RefusingFactory(Factory):
            pass

        refusing = RefusingFactory("refusing", lambda services: [Refusing()])
        """,
    )
    node = Node({"node.data_dir": tmp_path / "data", "plugins.strict": True})
    await node.start()
    try:
        link = await connect(node.address, [Ping, Pong], reconnect=False)
        with pytest.raises(HandlerError, match=r"^not today$"):
            await link.request(Ping(1))
        with pytest.raises(InternalError, match=r"internal error, reference \w+$"):
            await link.request(Ping(0))
    finally:
        await node.stop()
