"""Messages by which a member of release 0.7.0 lets a client wait at the primary (`hypercache.routing._old_waits`)."""

from hypercache.wire.kinds import blob, count, entries, length, rest, text, u8, u32, u64
from hypercache.wire.message import Message


class StartWait(Message, frozen=True, gc=False):
    """A blocking command that waits at the receiver, which reports on it in WaitUpdates; never answered."""

    TYPE = 0x49
    PARTS = (
        length("store", 1),
        length("address", 2),
        length("name", 2),
        u8("resp"),
        u8("flags"),
        u64("token"),
        u32("number"),
        u64("waited"),
        text("store"),
        text("address"),
        blob("name"),
        rest("request"),
    )
    resp: int  # as in Command
    flags: int  # as in Command
    token: int  # identifies the wait during the sender's boot
    number: int  # from the sequence of the sender's request numbers, for the table of begun requests
    waited: int  # for how many microseconds the client has been blocked
    store: str
    address: str  # of the client, for the command logs
    name: bytes  # from CLIENT SETNAME
    request: bytes  # a RESP array of bulk strings


class WaitEnd(Message, frozen=True, gc=False):
    """The end of one wait; action 1 cancel, 2 abandon, 3 release."""

    PARTS = (u8("action"), u64("token"))
    action: int
    token: int


class EndWaits(Message, frozen=True, gc=False):
    """Ends waits that StartWait has begun; never answered."""

    TYPE = 0x4A
    PARTS = (count("ends", 4), entries("ends", WaitEnd))
    ends: tuple[WaitEnd, ...]


class WaitUpdate(Message, frozen=True, gc=False):
    """The new state of one wait; status 1 blocked, 2 serving, 3 served, 4 returned."""

    PARTS = (u8("status"), u64("token"), u64("value"), length("reply", 4), length("request", 4), blob("reply"), blob("request"))
    status: int
    token: int
    value: int  # if serving, the size of a large reply that follows; if served or returned, the position for WAIT
    reply: bytes  # if served, the reply; otherwise the reply at the timeout, or empty if the command has not run
    request: bytes  # the request for another primary if it differs, as when ``$`` has become an ID; otherwise empty


class WaitUpdates(Message, frozen=True, gc=False):
    """Reports on waits that StartWait has begun; never answered."""

    TYPE = 0x4B
    PARTS = (count("updates", 4), entries("updates", WaitUpdate))
    updates: tuple[WaitUpdate, ...]
