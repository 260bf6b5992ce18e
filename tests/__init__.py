"""The tests. With FEW_SLOTS=1 their process divides the keys into few slots."""

import gc
import os

# A test's nodes are garbage when it ends. With the default thresholds, scanning them while they live takes a third of the time.
gc.set_threshold(300_000, 3, 3)

FEW_SLOTS = bool(os.environ.get("FEW_SLOTS"))
if FEW_SLOTS:
    import hypercache.testing.few_slots  # noqa: F401 - before all that counts slots
