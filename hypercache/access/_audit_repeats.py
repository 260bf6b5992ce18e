"""Merges repeated audit events, so that a busy or misconfigured client adds few lines and hides nobody else's.

The limits apply to each *source* alone: one kind of event of one user and subject.
"""

from typing import TYPE_CHECKING, Any, Final

import msgspec
from msgspec.structs import replace

from hypercache.access._limits import (
    AUDIT_DISTINCT_MAX_COUNT,
    AUDIT_REPEATS_BURST_COUNT,
    AUDIT_SOURCES_MAX_COUNT,
    AUDIT_SUMMARY_SECONDS,
    AUDIT_WINDOW_SECONDS,
)
from hypercache.resp.acl._audit import CHANGES, DENIED, AuditEvent
from hypercache.token_bucket import TokenBucket

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator

_OTHERS: Final = 0
"""The key of a source's events beyond `AUDIT_DISTINCT_MAX_COUNT`."""

_DEFAULTS: Final[dict[str, Any]] = {each.name: each.default for each in msgspec.structs.fields(AuditEvent) if not each.required}


class _Source(msgspec.Struct):
    """The recent events of one source, by a hash of all but their time and connection."""

    repeats: TokenBucket  # the repeats that still get a line of their own
    window_end: float
    seen: set[int] = set()  # in this window
    merged: dict[int, AuditEvent] = {}
    due: float = 0.0  # when those are written
    delay: float = AUDIT_SUMMARY_SECONDS  # doubles while the repeats go on


class Repeats:
    """Decides which events get a line of their own. Times are in seconds. ``is_user`` returns whether an ACL user exists."""

    def __init__(self, is_user: Callable[[str], bool]) -> None:
        self._is_user = is_user
        self._sources: dict[tuple[str, ...], _Source] = {}

    def __len__(self) -> int:
        return len(self._sources)

    def merge(self, event: AuditEvent, now: float) -> bool:
        """Return True if the event will be part of a summary, and False if it needs a line."""
        source = self._source_of(event, now)
        key = hash(replace(event, time="", client=0, address=_host(event.address)))
        if key not in source.seen:
            if len(source.seen) < AUDIT_DISTINCT_MAX_COUNT:
                source.seen.add(key)
                return False
            if event.event in CHANGES:
                return False
            key = _OTHERS
        source.repeats.refill(now)
        if not source.merged and source.repeats.take(1):
            return False
        if not source.merged:
            source.due = now + source.delay
        summary = source.merged.get(key)
        source.merged[key] = replace(event, count=1, until=event.time) if summary is None else _joined(summary, event)
        return True

    def summaries(self, now: float) -> Iterator[AuditEvent]:
        """Yield the summaries that are due, and forget the sources that have been silent for a window."""
        for name, source in list(self._sources.items()):
            has_ended = now >= source.window_end
            if source.merged and (has_ended or now >= source.due):
                yield from source.merged.values()
                source.merged, source.delay = {}, min(2 * source.delay, AUDIT_WINDOW_SECONDS)
            if has_ended and not source.seen:
                del self._sources[name]
            elif has_ended:
                source.seen, source.window_end = set(), now + AUDIT_WINDOW_SECONDS

    def _source_of(self, event: AuditEvent, now: float) -> _Source:
        # A client can make up any number of names, so those are counted by its host.
        user, host = (event.user, "") if self._is_user(event.user) else ("", _host(event.address))
        kind = event.event, event.reason if event.event == DENIED else "", user
        name = *kind, event.subject, host
        if name not in self._sources and len(self._sources) >= AUDIT_SOURCES_MAX_COUNT:
            name = *kind, "", ""
        if name not in self._sources:
            repeats = TokenBucket(1 / AUDIT_WINDOW_SECONDS, AUDIT_REPEATS_BURST_COUNT, now)
            self._sources[name] = _Source(repeats, now + AUDIT_WINDOW_SECONDS)
        return self._sources[name]


def _host(address: str) -> str:
    return address.rpartition(":")[0] or address


def _joined(summary: AuditEvent, event: AuditEvent) -> AuditEvent:
    """Add an event to a summary, which keeps only the fields on which all its events agree."""
    changes = {name: default for name, default in _DEFAULTS.items() if getattr(summary, name) != getattr(event, name)}
    if "address" in changes and _host(event.address) in (summary.address, _host(summary.address)):
        changes["address"] = _host(event.address)
    return replace(summary, **changes | {"count": summary.count + 1, "until": event.time})
