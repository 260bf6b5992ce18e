"""Runs simulations in a process of their own, which can have few slots."""

import os
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).parents[2]


def run_module(*arguments: str, hash_seed: str = "0", may_fail: bool = False) -> str:
    """Run a Python module and return its output."""
    environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
    done = subprocess.run([sys.executable, "-m", *arguments], env=environment, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0 or may_fail, f"{done.stdout}\n{done.stderr}"
    return done.stdout
