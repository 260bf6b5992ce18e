"""Identifies the sources of the compiled core. `tools/build_core.py` runs this file by its path, so it imports no other."""

import hashlib
from pathlib import Path
from typing import Final

_FOLDER: Final = Path(__file__).resolve().parent
_SUFFIXES: Final = {".pyx", ".pxi", ".pxd"}


def sources_mark() -> str:
    """Return the hash of the sources, which is embedded in every module built from them."""
    digest = hashlib.sha256()
    for path in sorted(_FOLDER.rglob("*")):
        if path.suffix in _SUFFIXES:
            digest.update(f"\0{path.relative_to(_FOLDER)}\0".encode() + path.read_bytes())
    return f"hypercache-core:{digest.hexdigest()}:"
