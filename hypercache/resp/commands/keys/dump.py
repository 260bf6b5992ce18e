"""DUMP and RESTORE, using Redis' RDB value format."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from hypercache.core import COMPILED
from hypercache.errors import CommandError, MalformedMessageError
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.commands.keys.keys import look_up
from hypercache.resp.pubsub.keyspace_events import notify
from hypercache.resp.replies import OK, bulk, nil
from hypercache.resp.table import Needs, command
from hypercache.values.rdb import dump, has_deadlines, is_string, is_valid_dump, restore

if COMPILED:
    from hypercache.core._compiled import crc64 as crc64
else:
    from hypercache.values.crc64 import crc64 as crc64

if TYPE_CHECKING:
    from collections.abc import Sequence

    from hypercache.resp.session import Session


_command = partial(command, group="generic", keys=(1, 1, 1), since="2.6.0")


@_command(
    "dump",
    2,
    "readonly",
    "Returns a serialized representation of the value stored at a key.",
    syntax="&key",
    tips="nondeterministic_output",
)
def dump_(session: Session, args: list[bytes]) -> bytes:
    value = look_up(session, args[1])
    return nil(session.resp) if value is None else bulk(dump(value, crc64))


def _required_feature(request: Sequence[bytes]) -> str:
    payload = request[3]
    return "FIELDS" if has_deadlines(payload) else "" if is_string(payload) else "TYPES"


@_command(
    "restore",
    -4,
    "write denyoom",
    "Creates a key from the serialized representation of a value.",
    belongs="keyspace dangerous",
    access="OW update",
    needs=Needs.KEY,
    wants=_required_feature,
    syntax="&key #ttl serialized-value [REPLACE] [ABSTTL] [IDLETIME:#seconds] [FREQ:#frequency]",
)
def restore_(session: Session, args: list[bytes]) -> bytes:
    """Create a key from a dump: ``RESTORE key milliseconds value [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ uses]``."""
    store = session.store
    replaces = absolute = False
    given: dict[bytes, int] = {}
    i = 4
    while i < len(args):
        option = args[i].upper()
        if option == b"REPLACE":
            replaces = True
        elif option == b"ABSTTL":
            absolute = True
        elif option in (b"IDLETIME", b"FREQ") and i + 1 < len(args) and given.keys() <= {option}:
            i += 1
            given[option] = number = parse_int(args[i])
            if number < 0 or (option == b"FREQ" and number > 255):
                bounds = ">= 0" if option == b"IDLETIME" else ">= 0 and <= 255"
                raise CommandError(f"ERR Invalid {option.decode()} value, must be {bounds}")
        else:
            raise CommandError(SYNTAX_ERROR)
        i += 1
    if not replaces and store.contains(args[1]):
        raise CommandError("BUSYKEY Target key name already exists.")
    ttl_ms = parse_int(args[2])
    if ttl_ms < 0:
        raise CommandError("ERR Invalid TTL value, must be >= 0")
    if not is_valid_dump(args[3], crc64):
        raise CommandError("ERR DUMP payload version or checksum are wrong")
    try:
        value = restore(args[3])
    except MalformedMessageError:
        raise CommandError("ERR Bad data format") from None
    deadline = ttl_ms if absolute or not ttl_ms else ttl_ms + store.now_ms
    if deadline and deadline <= store.now_ms:
        if store.delete(args[1]):
            notify(session, "g", "del", args[1])
        return OK
    store.put(args[1], value, deadline)
    store.set_use(args[1], idle_seconds=given.get(b"IDLETIME"), frequency=given.get(b"FREQ"))
    notify(session, "g", "restore", args[1])
    return OK
