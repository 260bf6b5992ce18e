"""Link-level messages: handshake, authentication, flow control and shutdown (wire-protocol.md, section 4)."""

from typing import Final

import msgspec

from hypercache.limits import SIGNATURE_BYTES
from hypercache.wire.codes import Capability, ErrorCode
from hypercache.wire.kinds import count, entries, fixed, flag, length, short_text, text, u8, u16, u32, u64
from hypercache.wire.message import Message

NONCE_BYTES: Final = 32


PROOF_BYTES: Final = 32


class KeepAlive(Message, frozen=True, gc=False):
    """An empty frame that shows that the sender is alive; never answered."""

    TYPE = 0x00


_CUSTOM_FRAGMENTS_LEVEL: Final = 4
_LANES_LEVEL: Final = 7
_KEPT_REPLIES_LEVEL: Final = 8
_CANCEL_LEVEL: Final = 8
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
    node_id: int  # the sender's node id
    boot: int
    cluster_id: int  # the id of the sender's cluster
    node_type: int
    clock: int
    nonce: bytes  # 32 bytes that differ for each link, and salt its session keys
    max_frame: int
    schema_hash: int
    key_id: str  # the id of the sender's key; empty if its auth provider uses no keys
    name: str
    client_address: str
    cluster_address: str

    @property
    def has_lanes(self) -> bool:
        """Whether the peer's release knows Declaration, LanePause and the fragments of a stream's own messages."""
        return self.clock >> 8 & 0xFF >= _LANES_LEVEL

    @property
    def cancels_handlers(self) -> bool:
        """Whether the peer's release knows CancelRequest and the timeout of a request. Release 0.7.0 does not."""
        return self.clock >> 8 & 0xFF >= _CANCEL_LEVEL

    @property
    def keeps_replies(self) -> bool:
        """Whether the peer's release knows `CommandFlag.KEEP_REPLY` and OutcomeQuery. Release 0.7.0 does not."""
        return self.clock >> 8 & 0xFF >= _KEPT_REPLIES_LEVEL

    @property
    def link_id(self) -> int:
        """Names the link in a `hypercache.wire._lost_requests.LostRequest`. Only the end of a nonce is random."""
        return int.from_bytes(self.nonce[-8:])

    @property
    def is_program(self) -> bool:
        """Whether the peer uses `hypercache.connect` or `hypercache.listen`. Nodes, proxies and storage nodes have STAMPS."""
        return not self.capabilities & Capability.STAMPS

    @property
    def accepts_custom_fragments(self) -> bool:
        """Whether the peer is a program that accepts fragments, up to its ``max_frame`` per message."""
        return self.clock >> 8 & 0xFF >= _CUSTOM_FRAGMENTS_LEVEL and self.is_program


class Hello(_Greeting, frozen=True, gc=False):
    """The dialler's first frame: its identity and capabilities."""

    TYPE, ANSWER = 0x01, 0x02
    PARTS = _HELLO


class HelloReply(_Greeting, frozen=True, gc=False):
    """The listener's response to Hello, with the same fields."""

    TYPE = 0x02
    PARTS = _HELLO


class AuthProof(Message, frozen=True, gc=False):
    """The dialler's proof that it holds the shared key."""

    TYPE, ANSWER = 0x03, 0x04
    PARTS = (fixed("proof", PROOF_BYTES),)
    proof: bytes


class AuthResult(Message, frozen=True, gc=False):
    """The listener's authentication result, and its own proof."""

    TYPE = 0x04
    PARTS = (u8("status"), u8("error_code"), fixed("proof", PROOF_BYTES))
    status: int
    error_code: int
    proof: bytes


class Goodbye(Message, frozen=True, gc=False):
    """Announces that the sender is closing the link, with the reason."""

    TYPE = 0x05
    PARTS = (u16("code"), short_text("reason"))
    code: int
    reason: str


class WindowUpdate(Message, frozen=True, gc=False):
    """Grants the sender of a stream credit for more messages and bytes."""

    TYPE = 0x06
    PARTS = (u16("stream"), u32("messages"), u32("bytes"))
    stream: int
    messages: int
    bytes: int


class StreamReset(Message, frozen=True, gc=False):
    """The end of a stream: code 0 means that the sender is done; any other aborts both directions."""

    TYPE = 0x07
    PARTS = (u16("stream"), u16("code"), short_text("reason"))
    stream: int
    code: int
    reason: str


class SchemaRequest(Message, frozen=True, gc=False):
    """Requests the schema of all supported messages."""

    TYPE, ANSWER, IDEMPOTENT = 0x08, 0x09, True


class SchemaResponse(Message, frozen=True, gc=False):
    """The schema of all supported messages, as JSON."""

    TYPE = 0x09
    PARTS = (length("schema", 4), text("schema"))
    schema: str


class Seal(Message, frozen=True, gc=False):
    """The signature of the following frames, whose total size in bytes is covered."""

    TYPE = 0x0A
    PARTS = (u32("covered"), fixed("signature", SIGNATURE_BYTES))
    covered: int
    signature: bytes


class Busy(Message, frozen=True, gc=False):
    """The sender is alive, but its responses are delayed by a slow command; never answered."""

    TYPE = 0x0B


class FieldPlace(Message, frozen=True, gc=False):
    """Where the bytes of one field of a custom message are."""

    PARTS = (length("name", 2), length("place", 4), text("name"), text("place"))
    name: str
    place: str


class FieldFacts(msgspec.Struct, frozen=True, gc=False, array_like=True):
    """How one named field of a custom message is sent (`hypercache.wire._field_facts`)."""

    name: str
    kind: str  # its type, without constraints
    default: str  # a hash; empty if it has none
    is_positional: bool  # whether it is sent without its name
    omits_default: bool  # whether it is left out if it has its default


class Declaration(Message, frozen=True):
    """How the sender has declared a custom message; never answered."""

    TYPE = 0x0C
    PARTS = (
        u8("type"),
        length("name", 2),
        length("owner", 2),
        count("places", 2),
        text("name"),
        text("owner"),
        entries("places", FieldPlace),
    )
    type: int
    name: str
    owner: str
    places: tuple[FieldPlace, ...]
    # 0.7.0 sends none of these.
    id: str = ""  # the full name
    package: str = ""  # the top-level package of its namespace; empty if a script has declared it
    fields: dict[str, FieldFacts] | None = None  # by path


class LanePause(Message, frozen=True, gc=False):
    """Pauses or resumes a member's messages of the plug-in that has declared the type; never answered."""

    TYPE = 0x0D
    PARTS = (u8("type"), flag("is_paused"))
    type: int
    is_paused: bool
    id: str = ""  # the full name of that message; 0.7.0 sends none


class CancelRequest(Message, frozen=True, gc=False):
    """The sender no longer waits for the response to a custom request; never answered."""

    TYPE = 0x0E
    PARTS = (u32("number"),)
    number: int


class GenericError(Message, frozen=True, gc=False):
    """An error; the meaning of extra_data depends on the code."""

    TYPE = 0xFF
    PARTS = (u16("error_code"), length("message", 2), u32("extra_data"), text("message"))
    error_code: int
    extra_data: int
    message: str


GIVEN_UP: Final = GenericError(ErrorCode.INTERNAL_ERROR, 0, "its replicas have not confirmed it as their primary")
"""The response to commands whose wait for a commit has failed. The sender treats them like those of a lost link."""
