"""Runs ``twistd`` with a clock offset: ``skewed.py SECONDS ARGUMENTS...``.

Instead of the seconds, a file named ``*.offset`` can hold them as a C double. Overwriting it in place steps the clock.
"""

import mmap
import os
import sys
import time
from array import array

# Drop the test directory, whose modules would shadow others.
sys.path.pop(0)
offset = sys.argv.pop(1)
is_file = offset.endswith(".offset")
ahead = memoryview(mmap.mmap(os.open(offset, os.O_RDWR), 0) if is_file else bytes(array("d", [float(offset)]))).cast("d")
true_time = time.time
time.time = lambda: true_time() + ahead[0]

# Modules imported from here on see only the skewed clock.
from twisted.scripts.twistd import run  # noqa: E402

run()
