"""The limits that only `hypercache.cli` uses."""

from typing import Final

CREDENTIAL_LIFE_DAYS: Final = 365
CREDENTIAL_LEAD_SECONDS: Final = 24 * 3600.0
