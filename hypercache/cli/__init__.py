"""The ``hypercache`` command."""

from hypercache.errors import CoreUnavailableError

try:
    from hypercache.cli.main import main
except CoreUnavailableError as error:
    raise SystemExit(f"hypercache: {error}") from None

__all__ = ["main"]
