"""The messages between a source and its standby. RemoteRequest and RemoteResponse carry these structs as MessagePack.

Slots are `hypercache.slots.numbered`. A stamp is `STAMP_BYTES` bytes, because MessagePack has no such integers.
"""

from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.cluster_state.state import Definitions, Role

if TYPE_CHECKING:
    from collections.abc import Iterable

STAMP_BYTES: Final = 16
HASH_BYTES: Final = 8


class _Tagged(msgspec.Struct, frozen=True, tag=True, omit_defaults=True):
    """A request or a result. Class names are sent as tags, so they must never change."""


class Done(_Tagged, frozen=True):
    """The result of a request that has no other."""


class Refusal(_Tagged, frozen=True):
    """The result of any request that has failed (`hypercache.errors.RemoteError`)."""

    reason: str
    state: str


# Data


class LargeRecord(msgspec.Struct, frozen=True, array_like=True):
    """A record that is too large for a batch."""

    key: bytes
    stamp: bytes
    deadline: int
    data: bytes  # the value or, with a base, the commands that turn that version into this one
    is_typed: bool = False  # whether the value is `hypercache.values.Encoded`
    base: bytes = b""  # a stamp


class Query(msgspec.Struct, omit_defaults=True):
    """Asks how slots differ, once the records of the same unit are applied."""

    empty: bytes = b""  # the slots in which the source has no records
    digests: dict[int, int] = {}  # by slot
    summaries: dict[int, bytes] = {}  # by slot: the hash of each key, followed by its stamp


class Section(msgspec.Struct, omit_defaults=True):
    """One store of a unit."""

    store: str
    identity: int = 0  # `hypercache.cluster_state.remotes.store_identity`
    is_whole: bool = False  # whether its transactions may span slots, so that it must not be split
    floor: bytes = b""  # the stamp of its last flush, if the standby may lack that
    batches: list[bytes] = []  # encoded SlotRecords
    large: list[LargeRecord] = []
    query: Query | None = None


class Unit(_Tagged, frozen=True):
    """The changes of one source node that a standby applies together; answered by `Receipt`."""

    pair_id: int
    epoch: int
    node_id: int
    ring_version: int  # the source's
    session: int  # increases when the node sends again what was not acknowledged
    number: int  # within the session, from 1. The first unit is empty
    cut_ms: int  # when its records were read, Unix milliseconds
    sections: list[Section] = []
    is_partial: bool = False  # whether it may have half a transaction
    checkpoint: int = 0  # `Remote.checkpoint`, in the first unit
    known: Incarnation | None = None  # in the first unit: that of the sender's previous session


class Part(_Tagged, frozen=True):
    """The share of a unit for one primary of the standby; answered by `Receipt`."""

    unit: Unit
    previous: int  # the number of the session's last unit with a part for that node; 0 for none
    ring_version: int  # the standby's, by which the unit was split


class Finding(msgspec.Struct, omit_defaults=True):
    """The report of a standby's primary on a `Section`."""

    store: str
    floor: bytes = b""
    missing: bytes = b""  # the slots with a digest in which it has no records or tombstones
    differing: bytes = b""  # the other slots of `Query.empty` and `Query.digests` that differ
    wanted: bytes = b""  # the hashes in `Query.summaries` of which it lacks the version
    newer: dict[bytes, bytes] = {}  # its stamp of each key that it must not have, or that keeps it from applying a record


class Incarnation(msgspec.Struct, frozen=True):
    """The state that shows whether a standby still has the records that it has acknowledged."""

    ring_version: int
    losses: int
    boots: dict[int, int]  # of the ring's members; 0 for those that are down or not in sync
    replicas: int  # the fewest copies of a key; unused, but release 0.7.0 requires the field
    placement: int  # a hash of the ring and the layout
    # The stores with a slot of which no copy has been in sync ever since `Unit.known`. The log of another may lack its last second.
    interrupted: tuple[str, ...] | None = None

    def stores_lost_since(self, then: Incarnation, stores: Iterable[str]) -> list[str]:
        """Return those of some stores that may lack records which the standby has acknowledged."""
        if self.interrupted is None:
            return list(stores)
        has_lost = self.ring_version < then.ring_version or self.losses != then.losses
        return [name for name in stores if has_lost or name in self.interrupted]


class Receipt(_Tagged, frozen=True):
    """The standby's primaries and their replicas have a unit."""

    now_ms: int = 0
    findings: list[Finding] = []
    incarnation: Incarnation | None = None  # for the first unit of a session


# Reports


class StoreProgress(msgspec.Struct, array_like=True):
    """See `hypercache.resp.remotes.RemoteReport`."""

    lag_ms: int = 0
    lag_keys: int = 0
    syncing_slots: int = 0
    sent_bytes: int = 0
    is_used: bool = False  # whether it has keys, or has sent some


class Summary(msgspec.Struct):
    """The progress of one source node, or of all."""

    epoch: int
    state: str = ""  # offline, full or held; empty while units are acknowledged
    reason: str = ""
    stores: dict[str, StoreProgress] = {}
    complete_ms: int = 0  # the standby has all writes up to this Unix time; 0 if that is not known now
    is_covered: bool = False  # of all nodes: whether each slot has a primary that has reported
    standby_losses: int | None = None  # its `hypercache.cluster_state.remotes.losses_of` then; None for a node without slots
    is_void: bool = False  # whether the standby may have lost writes that an earlier `complete_ms` has covered
    number: int = 0  # of all nodes: the highest `NodeReport.number`, which is higher for a later summary; 0 if it is unknown


Primaries = dict[str, tuple[int, str, int]]
"""By store, the master that a cluster names to Sentinel clients: its node id, host and client port."""

Logins = dict[str, tuple[int, ...]]
"""By enabled user, the `hypercache.remote._source_access.login_checksums`."""


class Poll(_Tagged, frozen=True):
    """Asks a member of the same cluster for a `NodeReport`."""

    name: str
    summary: Summary | None = None  # the latest of the whole source, for the member to keep
    counted: tuple[str, ...] = ()  # the stores of which it must say whether they have keys
    blocked: str | None = None  # the latest `RemoteReport.blocked`, for the member to keep
    primaries: Primaries | None = None  # the latest of the source, for the member to keep
    logins: Logins | None = None  # sent with ``primaries``


class NodeReport(_Tagged, frozen=True):
    """The result of a `Poll`."""

    address: str  # of its remote port; empty if that is off
    ring_version: int
    now_ms: int
    nonempty: list[str] = []
    stop_token: int = 0  # `Remote.stop_token`, once no write can happen here any more
    slots: int = 0  # at a source: the number of its slots, summed over the stores
    summary: Summary | None = None  # at a source its own progress, and at a standby the latest that it has received
    partial_ms: int = 0  # at a standby: the latest `Unit.cut_ms` of a partial unit
    keys: int = 0  # in `Poll.counted`, in the slots of which it is the primary
    flushed_ms: int = 0  # the Unix time of their last flush
    number: int = 0  # at a source: above that of its earlier reports, and of each `Summary` that it has kept


# Control


class Inventory(msgspec.Struct, frozen=True):
    """A summary of one side's data in the stores of a pair."""

    role: Role
    keys: int
    hold_reason: str  # a source that is held may lack keys, and a standby that is held may have the only copy of some
    is_certain: bool  # False while a node is starting or does not respond
    was_flushed: bool  # since a forced promotion


class Standing(msgspec.Struct, frozen=True):
    """One side's record of a pair."""

    name: str
    pair_id: int
    role: Role
    epoch: int
    losses: int
    peer_losses: int | None = None
    checkpoint: int = 0


class Enlist(_Tagged, frozen=True):
    """Makes the receiver a standby; answered by `Done`."""

    standing: Standing
    stores: tuple[str, ...]
    definitions: Definitions
    addresses: tuple[str, ...]
    node_ids: tuple[int, ...]
    databases: int


class Exchange(_Tagged, frozen=True):
    """Sent periodically by both leaders; answered by `Exchanged`."""

    standing: Standing
    addresses: tuple[str, ...] = ()  # empty unless all of the sender's nodes have reported theirs
    summary: Summary | None = None
    digest: int = 0  # of the definitions that the receiver must copy; 0 for none
    definitions: Definitions | None = None  # those, if it has asked for them
    uncopied: tuple[tuple[str, str], ...] | None = None  # the sender's `hypercache.cluster_state.remotes.uncopied_stores`
    asks_inventory: bool = False
    primaries: Primaries = {}  # from a source
    logins: Logins | None = None  # from a source


class Exchanged(_Tagged, frozen=True):
    """The result of `Exchange` and `StepDown`."""

    standing: Standing
    lacks_definitions: bool = False
    aborted: str = ""  # why the source has given a `StepDown` up for certain, so that it remains the source
    inventory: Inventory | None = None  # if the request asks for it
    blocked: str = ""  # from a standby: `RemoteReport.blocked`


class StepDown(_Tagged, frozen=True):
    """Asks a source to stop its writes, send the rest and become the standby; answered by `Exchanged`."""

    standing: Standing
    losses: int  # the standby's
    seconds: float  # it gives up after this time
    now_ms: int  # by the standby's clock, which then dates all new writes


class Resume(_Tagged, frozen=True):
    """Passes RESUME on; answered by `Done`."""

    standing: Standing
    is_checked: bool  # always true; without it, release 0.7.0 would check the `Inventory` again and ignore FORCE


class Remove(_Tagged, frozen=True):
    """Passes REMOVE on; answered by `Done`."""

    standing: Standing


ExternalRequest = Unit | Enlist | Exchange | StepDown | Resume | Remove
"""The requests on the remote port."""

InternalRequest = Part | Poll
"""The requests on the cluster port."""

Result = Done | Refusal | Receipt | NodeReport | Exchanged


def stamp_bytes(stamp: int) -> bytes:
    """Encode a stamp. `int.from_bytes` decodes it."""
    return stamp.to_bytes(STAMP_BYTES)
