"""Entry point of ``python -m hypercache.testing``. The options are in `hypercache.testing.command`."""

import sys

if {"--standby", "--swarm"} & set(sys.argv):
    import hypercache.testing.few_slots  # noqa: F401 - must precede all imports that read the slot count

from hypercache.testing.command import main
from hypercache.testing.sim.seeds import prepare_process

if __name__ == "__main__":
    prepare_process()
    sys.exit(main())
