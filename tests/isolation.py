"""Run a check in a new process, for measurements that other tests would disturb."""

import os
import subprocess
import sys
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable


def check_in_new_process(check: Callable[..., object], *args: str, **environment: str) -> None:
    """Call a module's function in a new process, and fail with its traceback if it raises.

    The allocators' counters cover a whole process. In pytest's, they also change when objects of earlier tests are freed.
    """
    program = f"from {check.__module__} import {check.__name__} as check; check(*{args!r})"
    result = subprocess.run(
        [sys.executable, "-c", program], env={**os.environ, **environment}, capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
