"""``python -m hypercache.testing``: `hypercache.testing.command`."""

from __future__ import annotations

import sys

if "--cluster" in sys.argv:
    import hypercache.testing.few_slots  # noqa: F401 - before all that counts slots, in each process that makes runs

from hypercache.testing.command import main
from hypercache.testing.sim.seeds import be_quiet

if __name__ == "__main__":
    be_quiet()
    sys.exit(main())
