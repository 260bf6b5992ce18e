"""Reduces the slot count in this process, to make simulated clusters cheap.

With few keys, most of a node's work is periodic passes over all slots. Import this before any module that reads the slot count.
"""

import sys
from typing import Final

from hypercache import slots
from hypercache.core._compiled import divide

FEW_SLOTS: Final = 256

if "hypercache.ring" in sys.modules:
    raise ImportError("import this before any module that reads the slot count")
divide(FEW_SLOTS)
slots.SLOTS, slots.SLOT_MASK = FEW_SLOTS, FEW_SLOTS - 1  # type: ignore[misc]
slots.SLOT_NUMBERS = slots.SLOT_NUMBERS[:FEW_SLOTS]  # type: ignore[misc]
slots.ALL_SLOTS = slots.flags_of(range(FEW_SLOTS))  # type: ignore[misc]


def start_worker() -> None:
    """Initialize a worker process. To find this function, it imports this module before any other."""
    from hypercache.testing.sim.seeds import prepare_process

    prepare_process()
