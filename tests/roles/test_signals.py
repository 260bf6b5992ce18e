"""Signals during start-up."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, signal
from twisted.internet import reactor
from hypercache.roles.process.signals import block_signals, install_signal_handlers

# What was started in the background ignores it.
signal.signal(signal.SIGINT, signal.default_int_handler)
block_signals()
os.kill(os.getpid(), signal.{name})
install_signal_handlers(reactor, print)
reactor.callLater(60, os._exit, 3)
reactor.run()
print("stopped in good order")
"""


@pytest.mark.medium
@pytest.mark.parametrize("name", ["SIGINT", "SIGTERM"])
def test_stop_signal_during_start_up_is_handled_once_running(name: str) -> None:
    done = subprocess.run([sys.executable, "-c", PROGRAM.format(name=name)], capture_output=True, text=True, check=False)
    assert (done.stdout, done.returncode) == ("stopped in good order\n", 0), done.stderr
