"""Constants and types of the record table, which is `hypercache.core._compiled.Table`.

A *stamp* is one int, ``clock << 64 | origin``, so stamps compare as (clock, origin). A *deadline* is Unix milliseconds, 0 for none.
"""

from typing import Any, Final

from hypercache.core._compiled import EagerSnapshot, Snapshot

type Row = tuple[bytes, Any, int, int]
"""A record's key, value, deadline and stamp."""

type Frozen = Snapshot | EagerSnapshot
"""A point-in-time snapshot of a table."""

ORIGIN_BITS: Final = 64
STAMP_STEP: Final = 1 << ORIGIN_BITS
ORIGIN_MASK: Final = STAMP_STEP - 1

NEVER: Final = (1 << 63) - 1
TICK_MS: Final = 64
"""The unit of `Table.idle_ticks`."""

USES_FACTOR: Final = 10
"""How slowly the LFU counter grows: ``lfu-log-factor`` in Redis."""
