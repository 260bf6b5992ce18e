"""Imports numpy when the first index with a vector field needs it."""

import importlib
import os
from typing import Final

from hypercache.errors import CommandError

# BLAS libraries read these when they are loaded. Their threads would spin on the cores that other nodes and clients need.
_THREAD_VARIABLES: Final = ("OPENBLAS_NUM_THREADS", "MKL_NUM_THREADS", "VECLIB_MAXIMUM_THREADS")


def require_numpy() -> None:
    """Import numpy with one BLAS thread, unless the environment sets a number. Raises CommandError if it is not installed.

    Call this before importing `hypercache.search.vectors`.
    """
    unset = [name for name in _THREAD_VARIABLES if name not in os.environ]
    os.environ.update(dict.fromkeys(unset, "1"))
    try:
        importlib.import_module("numpy")
    except ImportError:
        raise CommandError("ERR vector fields need numpy on every node: pip install 'hypercache-server[search]'") from None
    finally:
        for name in unset:
            os.environ.pop(name, None)
