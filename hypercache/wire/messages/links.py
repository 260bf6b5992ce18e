"""The life of a link: greetings, proofs, credit, farewells (wire-protocol.md, section 4)."""

from __future__ import annotations

from typing import Final

from hypercache.limits import SIGNATURE_BYTES
from hypercache.wire.kinds import fixed, length, short_text, text, u8, u16, u32, u64
from hypercache.wire.schema import Message

NONCE_BYTES: Final = 32


PROOF_BYTES: Final = 32


class KeepAlive(Message, frozen=True, gc=False):
    """Nothing: it shows that the sender lives, and is never answered."""

    TYPE = 0x00


_HELLO: Final = (
    u8("lowest_version"),
    u8("highest_version"),
    u32("capabilities"),
    u64("node_id"),
    u64("boot"),
    u64("cluster_id"),
    u8("node_type"),
    u64("clock"),
    fixed("nonce", NONCE_BYTES),
    u32("max_frame"),
    u64("schema_hash"),
    short_text("key_id"),
    short_text("name"),
    short_text("client_address"),
    short_text("cluster_address"),
)


class _Greeting(Message, frozen=True, gc=False):
    lowest_version: int
    highest_version: int
    capabilities: int
    node_id: int
    boot: int
    cluster_id: int
    node_type: int
    clock: int
    nonce: bytes
    max_frame: int
    schema_hash: int
    key_id: str
    name: str
    client_address: str
    cluster_address: str


class Hello(_Greeting, frozen=True, gc=False):
    """The dialler's first frame: who it is and what it can do."""

    TYPE, ANSWER = 0x01, 0x02
    PARTS = _HELLO


class HelloReply(_Greeting, frozen=True, gc=False):
    """The listener's answer to Hello: the same about itself."""

    TYPE = 0x02
    PARTS = _HELLO


class AuthProof(Message, frozen=True, gc=False):
    """The dialler's proof that it holds the shared key."""

    TYPE, ANSWER = 0x03, 0x04
    PARTS = (fixed("proof", PROOF_BYTES),)
    proof: bytes


class AuthResult(Message, frozen=True, gc=False):
    """The listener's verdict, and its own proof."""

    TYPE = 0x04
    PARTS = (u8("status"), u8("error_code"), fixed("proof", PROOF_BYTES))
    status: int
    error_code: int
    proof: bytes


class Goodbye(Message, frozen=True, gc=False):
    """The sender is about to close the link, and why."""

    TYPE = 0x05
    PARTS = (u16("code"), short_text("reason"))
    code: int
    reason: str


class WindowUpdate(Message, frozen=True, gc=False):
    """The sender of a stream may send so many messages and bytes more."""

    TYPE = 0x06
    PARTS = (u16("stream"), u32("messages"), u32("bytes"))
    stream: int
    messages: int
    bytes: int


class StreamReset(Message, frozen=True, gc=False):
    """The end of a stream: code 0, the sender has sent all; any other, both directions are given up."""

    TYPE = 0x07
    PARTS = (u16("stream"), u16("code"), short_text("reason"))
    stream: int
    code: int
    reason: str


class SchemaRequest(Message, frozen=True, gc=False):
    """Asks for the schema of all messages understood."""

    TYPE, ANSWER, IDEMPOTENT = 0x08, 0x09, True


class SchemaResponse(Message, frozen=True, gc=False):
    """The schema of all messages understood, as JSON."""

    TYPE = 0x09
    PARTS = (length("schema", 4), text("schema"))
    schema: str


class Seal(Message, frozen=True, gc=False):
    """The signature of the frames behind it, which have so many bytes together."""

    TYPE = 0x0A
    PARTS = (u32("covered"), fixed("signature", SIGNATURE_BYTES))
    covered: int
    signature: bytes


class GenericError(Message, frozen=True, gc=False):
    """An error; what extra_data means depends on the code."""

    TYPE = 0xFF
    PARTS = (u16("error_code"), length("message", 2), u32("extra_data"), text("message"))
    error_code: int
    extra_data: int
    message: str
