"""The package version. The build reads it from here, and `make pages` copies it to the files that repeat it."""

from typing import Final

__version__: Final = "0.8.0"
"""The version of HyperCache."""

REDIS_VERSION: Final = "7.4.0"
"""The Redis version whose commands and error texts are implemented. Clients enable features by it."""
