"""Records the writes of a plug-in command on a Raft store, and turns them into built-in commands for the log.

The Raft log never contains a plug-in's command: another member may lack the plug-in or have another version, and the command need
not be deterministic. One member runs it on a scratch copy of its keys (`hypercache.resp.lua.optimistic_run.Draft`), and the log
gets the values that it wrote.

A member keeps a value of a plug-in's type serialized as the log has it, so digests agree whichever plug-ins it has.
"""

from typing import TYPE_CHECKING, Any, Final

from hypercache.errors import CommandError, MalformedMessageError
from hypercache.resp.blobs import PATCH
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK
from hypercache.resp.table import command
from hypercache.values import Encoded, decoded_or_opaque, encoded
from hypercache.values.tags import split_tags, with_tags

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from hypercache.resp.contracts import StoreLike
    from hypercache.resp.session import Session

_EFFECT: Final = b"hypercache.effect"
_KEY_READS: Final = frozenset(
    "contains current deadline get memory_of own peek revert set_use stored tags touch unshared would_overwrite".split()  # noqa: SIM905
)
"""The methods of a store that take a key and change nothing that the log replicates."""

_STORE_FACTS: Final = frozenset(
    ("awaited", "guard", "importing", "level", "log", "maxmemory", "name", "policy", "ttl_ms", "used_bytes", "write_refusal")
)
_UNAVAILABLE: Final = "ERR a plug-in command cannot use store.{} while it writes to a store of level raft"
UNAVAILABLE_REPLY_START: Final = b"-" + _UNAVAILABLE.partition("{")[0].encode()


class EffectRecorder:
    """The `Session.store` of one plug-in command in a draft. It passes each access on to the scratch store and records the writes.

    Args:
        base: the Raft store.
        scratch: the draft's scratch store.
        prepare: adds a key to the draft's read set and copies it to the scratch store. So a command may use undeclared keys.
        notifies: whether keyspace events are enabled.
    """

    def __init__(self, base: StoreLike, scratch: StoreLike, prepare: Callable[[bytes], None], *, notifies: bool) -> None:
        self._base = base
        self._scratch = scratch
        self._prepare = prepare
        # By key: the patches of a blob; None if the full value is needed.
        self._written: dict[bytes, list[Sequence[bytes]] | None] = {}
        self._overwritten: set[bytes] = set()
        self._retimed: dict[bytes, None] = {}
        self._events: list[list[bytes]] = []
        self.events = self if notifies else None
        self.now_ms, self.expiry_ms = scratch.now_ms, scratch.expiry_ms

    def __getattr__(self, name: str) -> Any:
        if name in _STORE_FACTS:
            return getattr(self._base, name)
        if name not in _KEY_READS:
            raise CommandError(_UNAVAILABLE.format(name))

        def read(key: bytes, *more: Any, **named: Any) -> Any:
            self._prepare(key)
            return getattr(self._scratch, name)(key, *more, **named)

        return read

    def __len__(self) -> int:
        raise CommandError(_UNAVAILABLE.format("__len__"))

    def __bool__(self) -> bool:
        return True

    def put(self, key: bytes, value: Any, deadline: int = 0) -> None:
        """Record `Store.put`."""
        self._prepare(key)
        self._scratch.put(key, value, deadline)
        self._written[key] = None
        self._overwritten.add(key)

    def replace(self, key: bytes, value: Any, by: Sequence[bytes] | None = None) -> None:
        """Record `Store.replace`."""
        self._prepare(key)
        self._scratch.replace(key, value)
        patches = self._written.setdefault(key, [])
        if patches is not None and by and by[0] == PATCH:
            patches.append(by)
        else:
            self._written[key] = None

    def patch(self, key: bytes, at: int, piece: bytes, by: Sequence[bytes]) -> int:
        """Record `Store.patch`."""
        self._prepare(key)
        self._written[key] = None
        return self._scratch.patch(key, at, piece, by)

    def delete(self, key: bytes) -> bool:
        """Record `Store.delete`."""
        self._prepare(key)
        existed = self._scratch.delete(key)
        if existed:
            self._written[key] = None
            self._overwritten.add(key)
        return existed

    def set_deadline(self, key: bytes, deadline: int) -> bool:
        """Record `Store.set_deadline`."""
        if deadline and deadline <= self.expiry_ms:
            return self.delete(key)
        self._prepare(key)
        exists = self._scratch.set_deadline(key, deadline)
        if exists:
            self._retimed[key] = None
        return exists

    def happened(self, store: Any, family: str, event: str, key: bytes) -> None:
        """Record a keyspace event."""
        self._events.append([_EFFECT, key, b"event", family.encode(), event.encode()])

    def effects(self) -> list[list[bytes]]:
        """Return the commands that repeat the recorded writes."""
        scratch = self._scratch
        commands: list[list[bytes]] = []
        for key, patches in self._written.items():
            if patches is not None:
                commands += map(list, patches)
            elif (value := scratch.stored(key)) is None:
                commands.append([_EFFECT, key, b"delete"])
            elif key in self._overwritten:
                deadline = b"%d" % (scratch.deadline(key) or 0)
                commands.append([_EFFECT, key, b"put", deadline, *_serialized(with_tags(value, scratch.tags(key)))])
            else:
                commands.append([_EFFECT, key, b"replace", *_serialized(value)])
        commands += [[_EFFECT, key, b"deadline", b"%d" % (scratch.deadline(key) or 0)] for key in self._retimed]
        return commands + self._events


def logged_value(data: bytes) -> Any:
    """Decode a typed value of a Raft entry or snapshot, whichever plug-ins this node has. Raises MalformedMessageError."""
    value, tag_list = split_tags(Encoded(data))
    return with_tags(decoded_or_opaque(value) if type(value) is Encoded else value, tag_list)


def _serialized(value: Any) -> tuple[bytes, bytes]:
    return b"string" if type(value) is bytes else b"typed", bytes(encoded(value))


def _value(form: bytes, data: bytes) -> Any:
    try:
        return data if form == b"string" else logged_value(data)
    except MalformedMessageError as error:
        raise CommandError(f"ERR {error}") from None


@command(_EFFECT.decode(), -3, "write", "Applies one effect of a plug-in command.", keys=(1, 1, 1), group="server")
def effect(session: Session, args: list[bytes]) -> bytes:
    """Apply an effect: ``key`` and one of the forms below."""
    store, key = session.store, args[1]
    match args[2:]:
        case [b"put", deadline, form, data]:
            store.put(key, _value(form, data), int(deadline))
        case [b"replace", form, data]:
            store.replace(key, _value(form, data))
        case [b"delete"]:
            store.delete(key)
        case [b"deadline", deadline]:
            store.set_deadline(key, int(deadline))
        case [b"event", family, event]:
            notify(session, family.decode(), event.decode(), key)
        case _:
            raise CommandError("ERR unknown effect")
    return OK


# Only for Raft logs. The tables that clients use do not contain it.
effect.logged = True
