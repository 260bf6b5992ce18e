"""The package version."""

from typing import Final

__version__: Final = "0.1.0"

REDIS_VERSION: Final = "7.4.0"
"""The Redis version whose commands and error texts are implemented. Clients enable features by it."""
