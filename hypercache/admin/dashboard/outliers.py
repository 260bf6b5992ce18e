"""Finds a node's hottest and biggest keys, on request and in short steps."""

import time
from collections import Counter
from heapq import nlargest
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from twisted.internet.task import deferLater

from hypercache.admin._slices import next_slice
from hypercache.admin.dashboard._limits import (
    BIG_KEYS_SECONDS,
    BIG_KEYS_STEP_SECONDS,
    DASHBOARD_ROWS_MAX_COUNT,
    DASHBOARD_TOP_COUNT,
    HOT_KEYS_BURST_COUNT,
    HOT_KEYS_BURST_SECONDS,
    HOT_KEYS_BURSTS_COUNT,
)
from hypercache.admin.dashboard.display import key_fields
from hypercache.errors import CommandError
from hypercache.resp.placement import key_positions
from hypercache.slots import SLOTS
from hypercache.values import type_name_of

if TYPE_CHECKING:
    from twisted.internet.interfaces import IReactorTime

    from hypercache.admin.dashboard.commands import UserCommands
    from hypercache.resp import ServerContext, Session
    from hypercache.store import Keyspace, Store

_STEP_KEYS_COUNT: Final = 200
_COMMAND_KEYS_MAX_COUNT: Final = 16


class HotKeys:
    """Samples the keys in the commands of this member's clients, in short bursts.

    The compiled engine defers to Python only while a burst lasts.
    """

    def __init__(self, server: ServerContext, commands: UserCommands, clock: IReactorTime) -> None:
        self._server = server
        self._commands = commands
        self._clock = clock
        self._accesses: Counter[tuple[str, bytes]] = Counter()
        self._sampled = self._burst_end = 0
        self._running = False

    async def sample(self, user: str) -> dict[str, Any]:
        """Return the most accessed keys with their estimated rates. The user must be allowed to run MONITOR."""
        self._commands.require(user, b"MONITOR")
        if self._running:
            raise CommandError("ERR another sample is being taken")
        self._running, self._sampled = True, 0
        accesses = self._accesses = Counter()
        began, processed = self._clock.seconds(), self._server.stats.commands_processed
        try:
            for _ in range(HOT_KEYS_BURSTS_COUNT):
                self._burst_end = self._sampled + HOT_KEYS_BURST_COUNT
                self._server.monitor.sample_with(self._observe)
                await deferLater(self._clock, HOT_KEYS_BURST_SECONDS)
        finally:
            self._server.monitor.sample_with(None)
            self._running, self._accesses = False, Counter()
        # Each sampled command stands for this many per second.
        weight = max(1.0, (self._server.stats.commands_processed - processed) / max(1, self._sampled)) / (
            self._clock.seconds() - began
        )
        visible = (each for each in accesses.most_common() if self._commands.may_see(user, *each[0]))
        rows = [
            {"store": store, **key_fields(key), "samples": count, "per_second": round(count * weight, 1)}
            for (store, key), count in islice(visible, DASHBOARD_ROWS_MAX_COUNT)
        ]
        return {"rows": rows, "total": self._sampled}

    def _observe(self, session: Session, request: list[bytes]) -> None:
        self._sampled += 1
        if self._sampled >= self._burst_end:
            self._server.monitor.sample_with(None)
        entry = self._server.table.resolve(request)
        # A forwarded command counts at the member that its client is connected to.
        if session.forwarded or entry is None or entry.channels or not entry.has_keys or not entry.accepts(len(request)):
            return
        for index in key_positions(entry, request)[:_COMMAND_KEYS_MAX_COUNT]:
            self._accesses[session.store.name, request[index]] += 1


class BigKeys:
    """Scans a store for the keys that use the most memory. Only a key's primary reports it."""

    def __init__(self, keyspace: Keyspace, commands: UserCommands, clock: IReactorTime) -> None:
        self._keyspace = keyspace
        self._commands = commands
        self._clock = clock

    async def scan(self, user: str, store: str, cursor: int) -> dict[str, Any]:
        """Scan from the slot ``cursor`` for a limited time. Return the biggest keys, and the slot at which to continue."""
        self._commands.require(user, b"SCAN", b"0", store=store)
        # This checks that the user may select the store.
        await self._commands.run(user, store)
        local = self._keyspace.named(store)
        biggest: list[tuple[int, bytes]] = []
        deadline, pause_at = self._clock.seconds() + BIG_KEYS_SECONDS, time.perf_counter() + BIG_KEYS_STEP_SECONDS
        while local is not None and cursor < SLOTS:
            cursor, keys = local.scan(cursor, _STEP_KEYS_COUNT)
            cursor = cursor or SLOTS
            for start in range(0, len(keys), _STEP_KEYS_COUNT):
                biggest = self._merge(biggest, user, local, keys[start : start + _STEP_KEYS_COUNT])
                if time.perf_counter() >= pause_at:
                    await next_slice(self._clock, BIG_KEYS_STEP_SECONDS)
                    pause_at = time.perf_counter() + BIG_KEYS_STEP_SECONDS
            if self._clock.seconds() >= deadline:
                break
        rows = [{**key_fields(key), "bytes": size, "type": self._type_name(user, local, key)} for size, key in biggest]
        return {"rows": rows, "cursor": SLOTS if local is None else cursor}

    def _merge(self, biggest: list[tuple[int, bytes]], user: str, store: Store, keys: list[bytes]) -> list[tuple[int, bytes]]:
        threshold = biggest[-1][0] if len(biggest) == DASHBOARD_TOP_COUNT else 0
        candidates = [
            (size, key)
            for key in keys
            if (size := store.memory_of(key) or 0) > threshold
            and store.is_primary_of(key)
            and not self._commands.denial(user, b"MEMORY", b"USAGE", key, store=store.name)
        ]
        return nlargest(DASHBOARD_TOP_COUNT, biggest + candidates)

    def _type_name(self, user: str, store: Any, key: bytes) -> str:
        if self._commands.denial(user, b"TYPE", key, store=store.name):
            return ""
        value = store.peek(key)
        return "none" if value is None else type_name_of(value)
