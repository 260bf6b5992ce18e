"""Commands on single keys of any type."""

import re
from functools import partial
from itertools import pairwise
from typing import TYPE_CHECKING, Final

from hypercache.errors import CommandError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int32
from hypercache.resp.execution.dependencies import depend_on_other_stores
from hypercache.resp.execution.read_only import require_writable
from hypercache.resp.metadata import allocations
from hypercache.resp.metadata.traits import IGNORES_VALUE, SEES_QUEUES
from hypercache.resp.placement import added
from hypercache.resp.pubsub.keyspace_events import notify, put_new_key
from hypercache.resp.replies import OK, ONE, ZERO, integer, nil, simple, text
from hypercache.resp.table import Needs, command, container
from hypercache.slots import slot_of
from hypercache.values import type_name_of, type_of
from hypercache.values.tags import with_tags

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session

_GROUP: Final = "generic"
_SMALL_NUMBER: Final = re.compile(rb"0|[1-9][0-9]{0,3}")
_SHARED_COUNT: Final = (1 << 31) - 1
_LFU_REFUSAL: Final = (
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that when switching between "
    "policies at runtime LRU and LFU data will take some time to adjust."
)
_IDLE_REFUSAL: Final = (
    "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when switching between policies at "
    "runtime LRU and LFU data will take some time to adjust."
)


def look_up(session: Session, key: bytes) -> bytes | None:
    """Return a value without updating its LRU/LFU state. As in Redis, the lookup counts as a hit or a miss."""
    store = session.store
    value = store.peek(key)
    if value is None:
        store.misses += 1
    else:
        store.hits += 1
    return value


def _delete(session: Session, key: bytes) -> bool:
    deleted = session.store.delete(key)
    if deleted:
        notify(session, "g", "del", key)
    return deleted


_command = partial(command, group=_GROUP)


@_command(
    "del",
    -2,
    "write",
    "Deletes one or more keys.",
    keys=(1, -1, 1),
    access="RM delete",
    needs=Needs.KEY,
    joiner=added,
    syntax="&key...",
    tips="request_policy:multi_shard response_policy:agg_sum",
    complexity="O(N) for N keys, plus the time to free their values",
    traits={IGNORES_VALUE},
)
def del_(session: Session, args: list[bytes]) -> bytes:
    return integer(sum([_delete(session, key) for key in args[1:]]))


@_command(
    "unlink",
    -2,
    "write fast",
    "Asynchronously deletes one or more keys.",
    keys=(1, -1, 1),
    since="4.0.0",
    access="RM delete",
    needs=Needs.KEY,
    joiner=added,
    syntax="&key...",
    tips="request_policy:multi_shard response_policy:agg_sum",
    complexity="O(N) for N keys, plus the time to free their values",
    traits={IGNORES_VALUE},
)
def unlink(session: Session, args: list[bytes]) -> bytes:
    """Same as DEL: a value is a single object, and freeing it is too fast to be worth deferring."""
    return integer(sum([_delete(session, key) for key in args[1:]]))


@_command(
    "exists",
    -2,
    "readonly fast",
    "Determines whether one or more keys exist.",
    keys=(1, -1, 1),
    access="RO",
    needs=Needs.KEY,
    joiner=added,
    syntax="&key...",
    tips="request_policy:multi_shard response_policy:agg_sum",
    complexity="O(N) for N keys",
    traits={SEES_QUEUES, IGNORES_VALUE},
)
def exists(session: Session, args: list[bytes]) -> bytes:
    """Count the keys that exist. A key named twice counts twice."""
    store = session.store
    contains = store.contains
    found = sum([contains(key) for key in args[1:]])
    store.hits += found
    store.misses += len(args) - 1 - found
    return integer(found)


@_command(
    "type",
    2,
    "readonly fast",
    "Determines the type of value stored at a key.",
    keys=(1, 1, 1),
    access="RO",
    needs=Needs.KEY,
    syntax="&key",
    complexity="O(1)",
    traits={SEES_QUEUES, IGNORES_VALUE},
)
def type_(session: Session, args: list[bytes]) -> bytes:
    """Reply with the type name, or ``none`` for a missing key."""
    value = look_up(session, args[1])
    return simple(b"none" if value is None else type_name_of(value).encode())


@_command(
    "touch",
    -2,
    "readonly fast",
    "Updates the last access time of keys.",
    keys=(1, -1, 1),
    since="3.2.1",
    access="RO",
    needs=Needs.KEY,
    joiner=added,
    syntax="&key...",
    tips="request_policy:multi_shard response_policy:agg_sum",
    complexity="O(N) for N keys",
    traits={IGNORES_VALUE},
)
def touch(session: Session, args: list[bytes]) -> bytes:
    """Update the keys' LRU/LFU state and reply with the number that exist."""
    get = session.store.get
    return integer(sum([get(key) is not None for key in args[1:]]))


def _move(store: StoreLike, source: bytes, target_store: StoreLike, target: bytes, name: str) -> None:
    """Move a value, its deadline and its tags to another key. ``name`` is the prefix of the keyspace events."""
    value = store.stored(source)
    assert value is not None
    if target_store is not store:
        target_store.share_snapshots_of(store)
    put_new_key(target_store, target, with_tags(value, store.tags(source)), store.deadline(source) or 0)
    if target_store is store:
        store.hand_over_tags(source, target)
    store.note_move(source, target_store, target)
    store.delete(source)
    if store.events is not None:
        store.events.happened(store, "g", f"{name}_from", source)
        store.events.happened(target_store, "g", f"{name}_to", target)


@_command(
    "rename",
    3,
    "write",
    "Renames a key and overwrites the destination.",
    keys=(1, 2, 1),
    access="RW access delete, OW update",
    syntax="&key &newkey",
    complexity="At most O(N) for N bytes in the value",
    traits={IGNORES_VALUE},
)
def rename(session: Session, args: list[bytes]) -> bytes:
    """Rename a key, overwriting the destination."""
    if not session.store.contains(args[1]):
        raise CommandError("ERR no such key")
    if args[1] != args[2]:
        _move(session.store, args[1], session.store, args[2], "rename")
    return OK


@_command(
    "renamenx",
    3,
    "write fast",
    "Renames a key only when the target key name doesn't exist.",
    keys=(1, 2, 1),
    access="RW access delete, OW insert",
    syntax="&key &newkey",
    complexity="At most O(N) for N bytes in the value",
    traits={IGNORES_VALUE},
)
def renamenx(session: Session, args: list[bytes]) -> bytes:
    """Rename a key if the destination does not exist."""
    if not session.store.contains(args[1]):
        raise CommandError("ERR no such key")
    if session.store.contains(args[2]):
        return ZERO
    _move(session.store, args[1], session.store, args[2], "rename")
    return ONE


def _numbered_store(session: Session, argument: bytes, key: bytes) -> StoreLike:
    """Return the store to which a command writes a key. Raises CommandError unless this node is the key's primary there too."""
    number = parse_int32(argument)
    store = session.keyspace.by_index(number)
    if store is None:
        raise CommandError("ERR DB index is out of range")
    if number in session.keyspace.mapped and store is not session.store:
        raise CommandError(f"ERR database {number} is mapped to the store '{store.name}', which exchanges no keys with others")
    router = session.server.router
    owned = None if router is None or store is session.store else router.owned(store)
    if owned is not None and not owned[slot_of(key)]:
        raise CommandError(f"ERR the key has another primary in store '{store.name}'; both stores need the same SHARDING")
    require_writable(store)
    return store


def _copy_databases(request: Sequence[bytes]) -> list[bytes]:
    return [number for option, number in pairwise(request[3:]) if option.upper() == b"DB"]


@_command(
    "copy",
    -3,
    "write denyoom",
    "Copies the value of a key to a new key.",
    keys=(1, 2, 1),
    since="6.2.0",
    access="RO access, OW update",
    syntax="&source &destination [DB:#destination-db] [REPLACE]",
    databases=_copy_databases,
    allocates=allocations.Allocates(allocations.whole(), 1, is_stored=True),
    complexity="O(N) for N bytes in the values",
)
def copy(session: Session, args: list[bytes]) -> bytes:
    """Copy a record: ``COPY source destination [DB number] [REPLACE]``."""
    target_store = session.store
    replace = False
    i = 3
    while i < len(args):
        option = args[i].upper()
        if option == b"REPLACE":
            replace = True
        elif option == b"DB" and i + 1 < len(args):
            i += 1
            target_store = _numbered_store(session, args[i], args[2])
        else:
            raise CommandError(SYNTAX_ERROR)
        i += 1
    if target_store is session.store and args[1] == args[2]:
        raise CommandError("ERR source and destination objects are the same")
    value = session.store.get(args[1])
    if value is None or (target_store.contains(args[2]) and not replace):
        depend_on_other_stores(session, (target_store,))
        return ZERO
    value = session.store.stored(args[1])
    copied = with_tags(type_of(value).copy(value), session.store.tags(args[1]))
    put_new_key(target_store, args[2], copied, session.store.deadline(args[1]) or 0)
    if session.store.events is not None:
        session.store.events.happened(target_store, "g", "copy_to", args[2])
    depend_on_other_stores(session, (target_store,))
    return ONE


@_command(
    "move",
    3,
    "write fast",
    "Moves a key to another database.",
    keys=(1, 1, 1),
    syntax="&key #db",
    databases=lambda request: request[2:],
    complexity="At most O(N) for N bytes in the value",
)
def move(session: Session, args: list[bytes]) -> bytes:
    """Move a key to another numbered store, unless it exists there."""
    target = _numbered_store(session, args[2], args[1])
    if target is session.store:
        raise CommandError("ERR source and destination objects are the same")
    moves = session.store.contains(args[1]) and not target.contains(args[1])
    if moves:
        _move(session.store, args[1], target, args[1], "move")
    depend_on_other_stores(session, (target,))
    return ONE if moves else ZERO


_object = partial(command, group=_GROUP, keys=(2, 2, 1), since="2.2.3", access="RO", needs=Needs.KEY)


@_object(
    "object|encoding",
    3,
    "readonly",
    "Returns the internal encoding of a value.",
    syntax="&key",
    tips="nondeterministic_output",
    complexity="O(1) for a string, at most O(N) for N elements",
)
def object_encoding(session: Session, args: list[bytes]) -> bytes:
    value = look_up(session, args[2])
    return nil(session.resp) if value is None else text(type_of(value).encoding(value, session.server.packing))


@_object(
    "object|freq",
    3,
    "readonly",
    "Returns the logarithmic access frequency counter.",
    since="4.0.0",
    syntax="&key",
    tips="nondeterministic_output",
    complexity="O(1)",
)
def object_freq(session: Session, args: list[bytes]) -> bytes:
    """Reply with the access counter, which only LFU policies maintain."""
    if look_up(session, args[2]) is None:
        return nil(session.resp)
    frequency = session.store.frequency(args[2])
    if frequency is None:
        raise CommandError(_LFU_REFUSAL)
    return integer(frequency)


@_object(
    "object|idletime",
    3,
    "readonly",
    "Returns the time since the last access.",
    syntax="&key",
    tips="nondeterministic_output",
    complexity="O(1)",
)
def object_idletime(session: Session, args: list[bytes]) -> bytes:
    if look_up(session, args[2]) is None:
        return nil(session.resp)
    if session.store.frequency(args[2]) is not None:
        raise CommandError(_IDLE_REFUSAL)
    return integer(session.store.idle_seconds(args[2]) or 0)


@_object(
    "object|refcount",
    3,
    "readonly",
    "Returns the reference count of a value.",
    syntax="&key",
    tips="nondeterministic_output",
    complexity="O(1)",
)
def object_refcount(session: Session, args: list[bytes]) -> bytes:
    """Emulate Redis, which shares small integers between keys unless an LRU or LFU policy is active."""
    value = look_up(session, args[2])
    if value is None:
        return nil(session.resp)
    keyspace = session.keyspace
    by_use = keyspace.maxmemory and session.server.config.parameters.all()["maxmemory-policy"].read().endswith(("lru", "lfu"))
    return integer(_SHARED_COUNT) if type(value) is bytes and _SMALL_NUMBER.fullmatch(value) and not by_use else ONE


object_ = container(
    "object",
    "A container for object introspection commands.",
    (object_encoding, object_freq, object_idletime, object_refcount),
    group=_GROUP,
    since="2.2.3",
    usage=(
        "ENCODING <key>",
        "    Return the kind of internal representation used in order to store the value",
        "    associated with a <key>.",
        "FREQ <key>",
        "    Return the access frequency index of the <key>. The returned integer is",
        "    proportional to the logarithm of the recent access frequency of the key.",
        "IDLETIME <key>",
        "    Return the idle time of the <key>, that is the approximated number of",
        "    seconds elapsed since the last access to the key.",
        "REFCOUNT <key>",
        "    Return the number of references of the value associated with the specified",
        "    <key>.",
    ),
    usage_since="6.2.0",
)
