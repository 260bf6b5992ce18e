"""HOTKEYS: the keys that cause the most CPU time and network traffic on this node.

While a session is active, all commands run in Python, which times each of them. Otherwise the engines do no work for it.
"""

from functools import partial
from heapq import nlargest
from typing import TYPE_CHECKING, Final

import msgspec

from hypercache.errors import CommandError
from hypercache.resp._limits import HOTKEYS_CANDIDATES_COUNT, HOTKEYS_KEY_MAX_BYTES
from hypercache.resp.acl.visibility import Subject, may_see
from hypercache.resp.arguments import SYNTAX_ERROR, parse_int
from hypercache.resp.placement import key_positions
from hypercache.resp.replies import OK, array, bulk, described, integer, nil
from hypercache.resp.table import command, container
from hypercache.resp.topology import slot_ranges
from hypercache.slots import SLOTS, slot_of

if TYPE_CHECKING:
    from hypercache.resp.acl.permissions import Permissions
    from hypercache.resp.context import ServerContext
    from hypercache.resp.session import Session
    from hypercache.resp.table import Command

_METRICS: Final = (b"CPU", b"NET")
_RANGES: Final = {
    b"COUNT": (64, "COUNT must be between 1 and 64"),
    b"DURATION": (1_000_000, "DURATION must be between 1 and 1000000"),
    b"SAMPLE": ((1 << 31) - 1, "SAMPLE ratio must be positive"),
}
"""The maximum and the error text of each numeric option."""


class TopKeys:
    """The keys with the highest total weight, in limited memory: the Space-Saving algorithm with batched eviction.

    A new key ranks as if it had the weight of the last evicted key, so that it can displace keys that are no longer hot. The
    reported weights leave that head start out, and so never exceed the true ones.
    """

    def __init__(self, capacity: int = HOTKEYS_CANDIDATES_COUNT) -> None:
        self._capacity = capacity
        self._weights: dict[bytes, list[float]] = {}  # by key: its head start and its weight
        self._head_start = 0.0

    def add(self, key: bytes, weight: float) -> None:
        """Add to a key's weight."""
        self._weights.setdefault(key, [self._head_start, 0.0])[1] += weight
        if len(self._weights) >= 2 * self._capacity:
            ranked = sorted(self._weights.items(), key=lambda item: sum(item[1]), reverse=True)
            self._head_start = sum(ranked[self._capacity][1])
            self._weights = dict(ranked[: self._capacity])

    def top(self, count: int) -> list[tuple[bytes, int]]:
        """Return the heaviest keys with their weights, in descending order."""
        return [(key, round(weight)) for key, (_, weight) in nlargest(count, self._weights.items(), key=lambda item: item[1][1])]


class Options(msgspec.Struct, frozen=True):
    """The arguments of HOTKEYS START."""

    metrics: frozenset[bytes]
    count: int
    seconds: int  # 0 to run until HOTKEYS STOP
    sample_ratio: int
    slots: frozenset[int]  # empty for all


class _Totals(msgspec.Struct):
    """The cost of a set of commands."""

    took_ns: int = 0
    net_bytes: int = 0

    def add(self, took_ns: int, net_bytes: int) -> None:
        self.took_ns += took_ns
        self.net_bytes += net_bytes


class HotKeys:
    """One tracking session."""

    def __init__(self, server: ServerContext, options: Options) -> None:
        self._server = server
        self._options = options
        self.is_active = True
        self._started_ms = self._stopped_ms = server.keyspace.now_ms
        self._cpu_at_start = self._cpu_at_stop = _cpu_milliseconds(server)
        self._all, self._selected, self._sampled = _Totals(), _Totals(), _Totals()
        self._top = {metric: TopKeys() for metric in options.metrics}

    def poll(self) -> bool:
        """Stop if the duration has passed. Return whether the session is active."""
        end_ms = self._started_ms + 1000 * self._options.seconds
        if self.is_active and self._options.seconds and self._server.keyspace.now_ms >= end_ms:
            self.stop(end_ms)
        return self.is_active

    def stop(self, now_ms: int) -> None:
        """End the session. Its results stay available."""
        self.is_active, self._stopped_ms, self._cpu_at_stop = False, now_ms, _cpu_milliseconds(self._server)
        self._server.monitor.update_thresholds()

    def add(self, entry: Command, request: list[bytes], took_ns: int, net_bytes: int) -> None:
        """Count a command. Its keys share its cost equally."""
        options = self._options
        self._all.add(took_ns, net_bytes)
        keys = [] if entry.channels else [request[i] for i in key_positions(entry, request)]
        selected = [key for key in keys if slot_of(key) in options.slots] if options.slots else keys
        if not selected:
            return
        self._selected.add(took_ns, net_bytes)
        if options.sample_ratio > 1 and self._server.rng.randrange(options.sample_ratio):
            return
        self._sampled.add(took_ns, net_bytes)
        for metric, top in self._top.items():
            share = (took_ns / 1000 if metric == b"CPU" else net_bytes) / len(keys)
            for key in selected:
                top.add(key[:HOTKEYS_KEY_MAX_BYTES], share)

    def report(self, permissions: Permissions | None) -> dict[str, int | str | bytes]:
        """Return the fields of HOTKEYS GET. A key's store is not recorded, so the user must be allowed to read it in all."""
        options, is_active = self._options, self.poll()
        totals = {"all-commands-all-slots": self._all}
        if options.slots:
            totals = {"all-commands-selected-slots": self._selected, **totals}
            if options.sample_ratio > 1:
                totals = {"sampled-commands-selected-slots": self._sampled, **totals}
        fields: dict[str, int | str | bytes] = {
            "tracking-active": int(is_active),
            "sample-ratio": options.sample_ratio,
            "selected-slots": _encode_slots(options.slots),
            **{f"{name}-us": each.took_ns // 1000 for name, each in totals.items()},
            **{f"net-bytes-{name}": each.net_bytes for name, each in totals.items()},
            "collection-start-time-unix-ms": self._started_ms,
            "collection-duration-ms": (self._server.keyspace.now_ms if is_active else self._stopped_ms) - self._started_ms,
        }
        if b"CPU" in self._top:
            user, system = _cpu_milliseconds(self._server) if is_active else self._cpu_at_stop
            fields["total-cpu-time-user-ms"] = user - self._cpu_at_start[0]
            fields["total-cpu-time-sys-ms"] = system - self._cpu_at_start[1]
        if b"NET" in self._top:
            fields["total-net-bytes"] = self._sampled.net_bytes
        for metric, name in zip(_METRICS, ("by-cpu-time-us", "by-net-bytes"), strict=True):
            if metric in self._top:
                top = [
                    each
                    for each in self._top[metric].top(options.count)
                    if may_see(self._server, permissions, Subject("", (each[0],)))
                ]
                fields[name] = array([part for key, weight in top for part in (bulk(key), integer(weight))])
        return fields


def _cpu_milliseconds(server: ServerContext) -> tuple[int, int]:
    """Return the user and system time of the process."""
    fields = server.stats.sections["cpu"]() if "cpu" in server.stats.sections else {}
    return round(1000 * float(fields.get("used_cpu_user", 0))), round(1000 * float(fields.get("used_cpu_sys", 0)))


def _encode_slots(slots: frozenset[int]) -> bytes:
    """Encode slots as ranges. An empty set stands for all slots, and a range of one slot has one element."""
    ranges = slot_ranges([not slots or slot in slots for slot in range(SLOTS)])
    return array([array([integer(slot) for slot in sorted({first, last})]) for first, last, _ in ranges])


def _parse_between(argument: bytes, lowest: int, highest: int, refusal: str) -> int:
    number = parse_int(argument, refusal)
    if not lowest <= number <= highest:
        raise CommandError(f"ERR {refusal}")
    return number


def _parse_metrics(args: list[bytes]) -> tuple[frozenset[bytes], int]:
    """Return the metrics of HOTKEYS START and the index of the next argument."""
    if len(args) < 4 or args[2].upper() != b"METRICS":
        raise CommandError("ERR METRICS parameter is required")
    end = 4 + _parse_between(args[3], 1, len(_METRICS), "METRICS count must be > 0 and <= 2")
    if end > len(args):
        raise CommandError("ERR METRICS count does not match number of metric types provided")
    metrics = [each.upper() for each in args[4:end] if each.upper() in _METRICS]
    if not metrics:
        raise CommandError("ERR METRICS no valid metrics passed. Supported: CPU|NET")
    if len(set(metrics)) < len(metrics):
        raise CommandError(f"ERR METRICS {metrics[0].decode()} defined more than once!")
    return frozenset(metrics), end


def _parse_slots(args: list[bytes]) -> frozenset[int]:
    """Parse ``count slot …``."""
    count = _parse_between(args[0], 1, SLOTS, f"SLOTS count must be between 1 and {SLOTS}")
    if count >= len(args):
        raise CommandError("ERR not enough slot numbers provided")
    slots = frozenset(_parse_between(each, 0, SLOTS - 1, "Invalid or out of range slot") for each in args[1 : 1 + count])
    if len(slots) < count:
        raise CommandError("ERR duplicate slot number")
    return slots


def _parse_options(session: Session, args: list[bytes]) -> Options:
    metrics, i = _parse_metrics(args)
    numbers, slots = {b"COUNT": 10, b"DURATION": 0, b"SAMPLE": 1}, frozenset[int]()
    while i < len(args):
        option = args[i].upper()
        if i + 1 == len(args) or option not in (*_RANGES, b"SLOTS"):
            raise CommandError(SYNTAX_ERROR)
        if option in _RANGES:
            numbers[option] = _parse_between(args[i + 1], 1, *_RANGES[option])
        elif not session.clustered:
            raise CommandError("ERR SLOTS parameter cannot be used in non-cluster mode")
        elif slots:
            raise CommandError("ERR SLOTS parameter already specified")
        else:
            slots = _parse_slots(args[i + 1 :])
            i += len(slots)
        i += 2
    return Options(metrics, numbers[b"COUNT"], numbers[b"DURATION"], numbers[b"SAMPLE"], slots)


_command = partial(command, flags="admin noscript", group="server", since="8.6.0", complexity="O(1)", tips="request_policy:special")


@_command(
    "hotkeys|start",
    -2,
    summary="Starts to track the keys that cost the most.",
    syntax="METRICS:metrics={#count [CPU] [NET]} [COUNT:#k] [DURATION:#seconds] [SAMPLE:#ratio] [SLOTS:slots={#count #slot...}]",
)
def start(session: Session, args: list[bytes]) -> bytes:
    monitor = session.server.monitor
    if monitor.hot_keys is not None and monitor.hot_keys.poll():
        raise CommandError("ERR hotkey tracking session already in progress")
    monitor.hot_keys = HotKeys(session.server, _parse_options(session, args))
    monitor.update_thresholds()
    return OK


@_command("hotkeys|stop", 2, summary="Stops tracking hot keys, and keeps the results.")
def stop(session: Session, args: list[bytes]) -> bytes:
    tracker = session.server.monitor.hot_keys
    if tracker is None or not tracker.poll():
        return nil(session.resp)
    tracker.stop(session.keyspace.now_ms)
    return OK


@_command(
    "hotkeys|get",
    2,
    summary="Returns the hot keys of the current or last session.",
    complexity="O(N) for N tracked keys, at most 4,096 per metric",
    tips="nondeterministic_output request_policy:special response_policy:special",
)
def get(session: Session, args: list[bytes]) -> bytes:
    tracker = session.server.monitor.hot_keys
    return nil(session.resp) if tracker is None else array([described(session.resp, tracker.report(session.account.permissions))])


@_command("hotkeys|reset", 2, summary="Discards the results of the last session.")
def reset(session: Session, args: list[bytes]) -> bytes:
    monitor = session.server.monitor
    if monitor.hot_keys is not None and monitor.hot_keys.poll():
        raise CommandError("ERR hotkey tracking session in progress, stop tracking first")
    monitor.hot_keys = None
    return OK


hotkeys = container(
    "hotkeys",
    "A container for hot key tracking commands.",
    (start, stop, get, reset),
    group="server",
    since="8.6.0",
    usage=(
        "START METRICS <count> [CPU] [NET] [COUNT <k>] [DURATION <seconds>] [SAMPLE <ratio>] [SLOTS <count> <slot> ...]",
        "    Rank keys by CPU time or network traffic. The node is slower while it does so.",
        "    GET returns <k> keys (default: 10). SAMPLE counts one command in <ratio> (default: 1).",
        "STOP",
        "    End the session, and keep its results.",
        "GET",
        "    Return the results of the current or last session.",
        "RESET",
        "    Discard the results of the last session.",
    ),
)
