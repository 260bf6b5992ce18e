"""Loads the compiled core, or falls back to pure Python.

Attributes:
    COMPILED: whether `hypercache.core._compiled` is importable and enabled.
    REASON: why the core is not in use; empty if it is.
"""

from __future__ import annotations

import os
from importlib import import_module
from pathlib import Path

__all__ = ["COMPILED", "REASON"]

_NO = {"", "0", "no", "false", "off"}


def _fallback_reason() -> str:
    if os.environ.get("HYPERCACHE_PURE", "").strip().lower() not in _NO:
        return "HYPERCACHE_PURE is set"
    name = f"{__name__}._compiled"
    try:
        import_module(name)
    except ImportError as error:
        if error.name != name or not isinstance(error, ModuleNotFoundError):
            return f"it cannot be loaded: {error}"
        # The build leaves its reason here.
        note = Path(__file__).with_name("not_built.txt")
        return f"it was not built: {note.read_text().strip()}" if note.exists() else "it was not built"
    return ""


REASON: str = _fallback_reason()
COMPILED: bool = not REASON
