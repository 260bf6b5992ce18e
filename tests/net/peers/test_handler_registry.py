import pytest
from zope.interface import Invalid

from hypercache.errors import SchemaError
from hypercache.net.peers.handler_registry import Router
from hypercache.wire.messages import SCHEMA
from tests.net.peers.stubs import Handler


def test_a_type_has_one_handler() -> None:
    first = Handler(0x32, lambda context, message: None)
    router = Router(SCHEMA, [first])
    assert router.handler_for(0x32) is first
    assert router.handler_for(0x20) is None
    with pytest.raises(SchemaError, match="0x32"):
        router.add(Handler(0x32, lambda context, message: None))


def test_object_without_the_handler_interface_is_refused() -> None:
    with pytest.raises(Invalid):
        Router(SCHEMA, [object()])
