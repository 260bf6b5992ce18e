"""Runs ``twistd`` with a clock offset: ``skewed.py SECONDS ARGUMENTS...``."""

from __future__ import annotations

import sys
import time

# Drop the test directory, whose modules would shadow others.
sys.path.pop(0)
ahead = float(sys.argv.pop(1))
true_time = time.time
time.time = lambda: true_time() + ahead

# Modules imported from here on see only the skewed clock.
from twisted.scripts.twistd import run  # noqa: E402

run()
