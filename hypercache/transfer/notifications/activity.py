"""Infers from a primary's INFO what its notifications do not report.

Redis 8.8 and Valkey 9.1 report these changes:

| change | tracking | events | consequence |
|---|---|---|---|
| most writes, expiry, eviction | without the database | yes | with tracking, the key is read in each database that has had keys |
| FLUSHALL, FLUSHDB | yes | no | the import starts again |
| SWAPDB | no | no | the import starts again |
| XGROUP, XSETID | no | yes | all streams are copied again |
| XREADGROUP, XACK, XCLAIM | no | no | all streams are copied again |
| FUNCTION | no | no | the libraries are copied again at the end |
| some module commands, such as VADD | yes | no | all keys are compared at the end |

The importer never writes to the source or runs CONFIG there, so it cannot test whether events are on.
"""

import re
from collections import Counter
from typing import TYPE_CHECKING, Final, NamedTuple

from hypercache.errors import TransferError
from hypercache.transfer.checkpoint import StartOverError
from hypercache.transfer.connection import pack, parse_info
from hypercache.transfer.notifications.subscription import EVENTS, NotificationsLostError
from hypercache.transfer.retry import check_available

if TYPE_CHECKING:
    from collections.abc import Iterable

    from hypercache.transfer.connection import Connection
    from hypercache.transfer.notifications.subscription import Subscription

_SECTIONS: Final = ("server", "stats", "replication", "keyspace", "persistence", "commandstats")
_CHANGES: Final = "rdb_changes_since_last_save"
_WHOLE_DATABASES: Final = frozenset(("flushall", "flushdb", "swapdb", "sflush", "cluster|flushslot"))
_WITHOUT_EVENT: Final = ("xreadgroup", "xack", "xclaim", "xautoclaim", "xnack", "pfcount", "function", "script")
"""Prefixes of commands that may count as a change although they send no keyspace event."""
_EVENT_CLASSES: Final = {
    b"@keyspace": "g",
    b"@string": "$",
    b"@bitmap": "$",
    b"@hyperloglog": "$",
    b"@list": "l",
    b"@set": "s",
    b"@hash": "h",
    b"@sortedset": "z",
    b"@geo": "z",
    b"@stream": "t",
}
"""The letter of `notify-keyspace-events` for the commands of each ACL category."""
_SIMILAR_COMMANDS: Final = {"zincr": "zincrby", "xgroup": "xadd", **dict.fromkeys(("getex", "getdel", "delex", "delifeq"), "del")}
"""Events that are not named after a command, and commands whose events are not in the class of their category."""


class _Sample(NamedTuple):
    info: dict[str, str]
    calls: Counter[str]  # by command; empty if the server hides them
    failures: Counter[str]
    event_count: int  # before the sample was requested


def key_counts(info: dict[str, str]) -> Counter[int]:
    """Return the number of keys by database, from the fields of INFO."""
    found = ((re.fullmatch(r"db(\d+)", name), re.match(r"keys=(\d+)", text)) for name, text in info.items())
    return Counter({int(database[1]): int(keys[1]) for database, keys in found if database and keys})


class Activity:
    """Compares successive samples of a primary's statistics with each other, and with its notifications."""

    def __init__(self, connection: Connection, subscription: Subscription) -> None:
        self._connection = connection
        self._subscription = subscription
        self._commands: dict[str, tuple[bool, set[str]]] = {}  # by name: whether it writes, and the classes of its events
        self._written: set[str] = set()  # the classes of events that should have arrived
        self._may_have_gap = False  # whether events may have been off for a while
        self._sample = self._read()
        self.has_writes = False  # between the last two samples
        self.has_stream_writes = False  # the same, for the changes of streams that may have no notification

    @property
    def info(self) -> dict[str, str]:
        """The fields of the last sample."""
        return self._sample.info

    def doubt(self) -> str:
        """Return why changes may have been missed; empty if there is no such reason."""
        name = self._connection.name
        if not self._sample.calls:
            return f"{name} hides INFO commandstats"
        if self._subscription.kind != EVENTS:
            return ""
        commands = [self._describe(re.split("[-_]", event)[0]) for event in self._subscription.events]
        arrived = {each for writes, classes in commands if writes for each in classes}
        if self._may_have_gap or not self._written <= arrived:
            return f"some writes of {name} may have sent no event (see its notify-keyspace-events)"
        return ""

    def poll(self) -> None:
        """Take a sample, and wait for the notifications up to it.

        Raises:
            StartOverError: if a database was flushed or swapped.
            NotificationsLostError: if other changes may have been missed.
            TransferError: if keyspace events are off.
        """
        name, has_flush = self._connection.name, self._subscription.has_flush
        before, now = self._sample, self._read()
        self._sample = now
        # A promotion sets the second id. The first also changes when a replica connects.
        second_id = now.info.get("master_replid2", "")
        if now.info.get("role") == "slave" or (second_id.strip("0") and second_id != before.info.get("master_replid2")):
            raise NotificationsLostError(f"{name} has had a failover")
        if before.calls - now.calls or now.calls["config|resetstat"] > before.calls["config|resetstat"]:
            raise NotificationsLostError(f"the statistics of {name} were reset")
        commands = set((now.calls - now.failures) - (before.calls - before.failures))
        if flushes := commands & _WHOLE_DATABASES:
            raise StartOverError(f"the source ran {min(flushes).upper().replace('|', ' ')}")
        if has_flush:
            raise NotificationsLostError(f"{name} has invalidated all keys")
        self._subscription.catch_up()
        # A write that finds nothing to do, such as the BRPOP of an idle worker, is counted as a call but not as a change.
        has_changed = any(now.info.get(each) != before.info.get(each) for each in (_CHANGES, "rdb_saves", "rdb_last_save_time"))
        writes = {each for each in now.calls - before.calls if self._describe(each)[0]}
        writes = writes if has_changed or _CHANGES not in now.info else set()
        self.has_writes = bool(writes) if now.calls else has_changed
        self.has_stream_writes = any(each.startswith("x") for each in writes - {"xadd"}) if now.calls else has_changed
        if self._subscription.kind == EVENTS:
            self._check_events(before, commands, {each for each in writes & commands if not each.startswith(_WITHOUT_EVENT)})

    def _check_events(self, before: _Sample, commands: Iterable[str], writes: set[str]) -> None:
        """Look for signs that events are off, for all types or for some. The importer may not read that setting."""
        classes = {each for command in writes for each in self._describe(command)[1]}
        self._written |= classes
        self._may_have_gap |= "config|set" in commands
        if not writes or self._subscription.event_count > before.event_count:
            return
        self._may_have_gap = True
        has_grown = int(self.info.get(_CHANGES, 1)) > int(before.info.get(_CHANGES, 0))
        is_explained = any(each.startswith(_WITHOUT_EVENT) for each in commands) or not classes <= {*_EVENT_CLASSES.values()}
        if has_grown and not is_explained and not self._subscription.event_count:
            raise TransferError(
                f"{self._connection.name} ran {min(writes).upper()} but sent no keyspace event; set notify-keyspace-events to EA"
            )

    def _describe(self, name: str) -> tuple[bool, set[str]]:
        """Ask the server, once, about a command or an event. An unknown one may write, and its module or name is its class."""
        if name not in self._commands:
            reply = self._connection.attempt("COMMAND", "INFO", _SIMILAR_COMMANDS.get(name, name))
            check_available(self._connection, reply)
            entry = reply[0] if isinstance(reply, list) and reply and reply[0] else None
            categories = entry[6] if entry and len(entry) > 6 else ()
            classes = {_EVENT_CLASSES[each] for each in categories if each in _EVENT_CLASSES}
            self._commands[name] = entry is None or b"write" in entry[2], classes or {re.split(r"[.|]", name)[0]}
        return self._commands[name]

    def _read(self) -> _Sample:
        event_count = self._subscription.event_count
        self._connection.send(b"".join([pack("INFO", each) for each in _SECTIONS]))
        info: dict[str, str] = {}
        for reply in self._connection.replies(len(_SECTIONS)):
            check_available(self._connection, reply)
            info |= parse_info(reply) if isinstance(reply, bytes) else {}
        sample = _Sample(info, Counter(), Counter(), event_count)
        for name, text in info.items():
            if name.startswith("cmdstat_"):
                fields = dict(each.partition("=")[::2] for each in text.split(","))
                command = name.removeprefix("cmdstat_").lower()
                sample.calls[command], sample.failures[command] = int(fields["calls"]), int(fields.get("failed_calls", 0))
        return sample
