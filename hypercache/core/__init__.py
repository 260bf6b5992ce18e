"""The compiled core. Importing this package raises `CoreUnavailableError` unless the core was built from the current sources."""

import mmap
from importlib import import_module
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from hypercache.core.sources import sources_mark
from hypercache.errors import CoreUnavailableError

_MODULE: Final = f"{__name__}._compiled"


def _load() -> None:
    spec = find_spec(_MODULE)
    if spec is None or spec.origin is None:
        raise _unavailable("is not built for this Python")
    # Checked before the import, which may fail in any way if the module is of other sources.
    if not _contains(Path(spec.origin), sources_mark().encode()):
        raise _unavailable("was built from other sources")
    try:
        import_module(_MODULE)
    except ImportError as error:
        raise _unavailable(f"cannot be loaded ({error})") from error


def _unavailable(state: str) -> CoreUnavailableError:
    advice = "run `make build` in a checkout, or install HyperCache again"
    return CoreUnavailableError(f"the compiled core of HyperCache {state}: {advice}")


def _contains(path: Path, mark: bytes) -> bool:
    if not path.stat().st_size:
        return False
    # Mapped instead of read: after freeing a buffer of this size, malloc would keep more free memory.
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as content:
        return content.rfind(mark) >= 0


_load()
