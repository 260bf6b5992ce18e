"""The program that the supervisor starts. Its arguments are the module of the reactor, and a name for process listings."""

import sys
from importlib import import_module

from hypercache.roles.process.signals import block_signals

if __name__ == "__main__":
    block_signals()
    import_module(sys.argv[1]).install()
    # Imported only now, because an import may install the default reactor.
    from hypercache.roles.workers.main import run_worker

    sys.exit(run_worker())
