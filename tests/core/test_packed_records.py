"""A record that is read only to be sent is not decoded."""

import pytest

from hypercache.values import Encoded
from tests.core.test_deltas import logging_node


@pytest.mark.parametrize(
    ("command", "is_packed"),
    [
        ("HSET order item book", True),
        ("HSETEX order EX 100 FIELDS 1 item book", True),
        ("ZADD order 1.5 book", True),
        ("SADD order book", True),
        ("RPUSH order book", True),
        ("SET order book", False),
        ("XADD order * item book", False),
    ],
)
def test_packed_record_equals_the_decoded_one(command, is_packed):
    node, client = logging_node("list")
    client.run(*command.split())
    client.run("EXPIRE", "order", 1000)
    packed, decoded = node.store.record(b"order", packed=True), node.store.record(b"order")
    assert (packed, type(packed.value)) == (decoded, type(decoded.value))
    assert (type(packed.held) is Encoded) == is_packed
    assert node.store.record(b"missing", packed=True) is None
